"""The workload of `tests.soak` in real processes, under SIGKILL and SIGSTOP."""
