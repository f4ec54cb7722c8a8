"""The workload of `consensual.testing.deployment` in real processes, under SIGKILL and SIGSTOP."""
