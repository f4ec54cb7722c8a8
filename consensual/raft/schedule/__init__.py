"""Timers and leases: replicated state that every node keeps beside its state machine.

    state      the timers and leases, in the order in which they are due
    scheduler  the rules: what handlers may do, and the built-in commands that run what is due
    manual     the same rules without a node, for tests of handlers

`driver.background.expiry` sends the commands from the leader. See "Time" in docs/design.md.
"""
