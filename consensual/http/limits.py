"""Limits that several HTTP routes of a node share, with each other or with the command line."""

ATTACH_LIMIT = 86_400.0
"""Longest timeout, in seconds, of requests that process the whole state, such as adding a node."""

MAX_LAG = 1000
"""A member has caught up if it is at most this many log entries behind."""

SEND_TIMEOUT = 30.0
"""Seconds after which a client that does not read a long response is disconnected."""
