"""The parts of a call that run at its caller, the same for a `Node` and for a client."""
