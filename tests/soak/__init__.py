"""The library's test of itself: `python -m tests.soak`.

It has these scenarios:

- `cluster`: Raft under random faults, with `stress`, `late_messages`, `replica_faults`,
  `lasting_faults`, `compound_faults`, `stragglers` and a `streaming_disk`;
- `deployment`: nodes, clients, collections, locks and jobs; or locks and jobs on the key-value
  store. `workload` has the callers, which write a `journal`. `judge` reads only that and the final
  state, so all three serve real processes, too;
- `pipelines`: queues at their quota;
- `plain_processors`: interrupted joins of nodes whose commands nothing can undo;
- `stale_peers`: wiped and replaced members whose lists of peers are out of date;
- `timeouts`: faults that outlast the library's timeouts.

Only this package patches constants of the library, so that short runs reach its limits.
"""
