"""The soak test of a whole deployment: nodes, clients, collections, locks and jobs.

`workload` has the callers, which write a `journal`. `judge` reads only that journal and the final
state. So all three also serve for real processes, and `soak` runs them in a simulation.
"""
