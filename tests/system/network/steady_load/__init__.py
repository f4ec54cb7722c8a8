"""Load for as long as you like, in surroundings that every production has.

Each of three hosts runs one busy program, with a node of a `Cluster` and a node of a key-value
store. `Client`s, programs for etcd and the holders of locks write all the time. Meanwhile, a link
is slow, the name server does not answer, clients vanish, and leaders are killed.
"""
