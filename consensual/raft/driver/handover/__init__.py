"""A leader that still sends heartbeats, but cannot serve, hands over (design §4, "Handover").

Three detectors collect evidence, and share one action. They send nothing in a healthy cluster::

    unreachable   detects a leader that can send requests, but receives none
    stuck         detects a node whose command handler or disk hangs
    doubted       detects a leader whose state may be wrong
    decisions     the conditions of the first two, as pure functions
    action        warns, and requests an ordinary leadership transfer

A transfer is safe at any time, so a wrong decision here cannot lose or repeat a command.
"""
