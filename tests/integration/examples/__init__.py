"""Runs the code that people copy through ordinary mishaps, and holds it to its promise.

`trials` has a `Trial` for each example, or for a block of the manual. `sources` loads that code
unchanged, `mishaps` lists what can go wrong, and `search` lets each mishap strike at each `await`.
To see the breaches of one trial, or of the examples in another checkout:

    python -m tests.integration.examples --help
"""
