"""The workload of `consensual.testing.soak` in real processes, under SIGKILL and SIGSTOP."""
