"""Schemas of the user's commands and state, which say whether a version can read old data.

Pure, like the core. `types` has the building blocks, `compatibility` compares two schemas, and
`downgrade` leaves out of a value what an earlier schema lacks. `timers` does that inside a command.
`tags` decides which member of a union reads an untagged record.
"""
