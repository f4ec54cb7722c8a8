"""Every long-lived call works again soon after a fault, on each backend.

- `calls` has the table `CALLS`. **A new long-lived call adds one row there.**
- `scene` has the backends, the faults, and the checks.
"""
