"""The library's test of itself: `python -m consensual.testing soak`. Applications need none of it.

It has three scenarios:

- `cluster`: Raft under random faults, with `stress`, `late_messages`, `replica_faults`,
  `lasting_faults` and a `streaming_disk`;
- `deployment`: nodes, clients, collections, locks and jobs. `workload` has the callers, which write
  a `journal`. `judge` reads only that and the final state, so all three serve real processes, too;
- `pipelines`: queues at their quota.

Only this package patches constants of the library, so that short runs reach its limits.
"""
