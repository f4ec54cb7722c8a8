"""The callers' side, written once for `Cluster`, `Client`, their blocking forms and the simulator.

What a bare `Node` offers too is in `raft.calls`.

    backend   `Backend`: what a handle needs of a node or of a connection
    handle    `Handle`: the async methods
    blocking  `BlockingHandle`: their twins for threads
    methods   the call of a decorated method
    proxy     `RemoteObject`: the methods of a class, without a copy of the state
    jobs      `run_exclusively`
    locks     the three kinds of lock, and the choice among them
"""
