"""The internals of `raft.OneWayTransport`: requests and replies over a channel of one-way packets.

Each module imports only those after it. `reassembly` and `packets` are pure.

    transport   the public class
    calls       matches replies with requests, and resends lost pieces
    link        runs the subclass's methods: one writer for each peer, reading and reconnecting
    inbox       brings packets from any thread to the event loop
    reassembly  joins the pieces of large messages, in bounded memory
    packets     the permanent format
"""
