"""How committed entries reach the state machine, and how its state is captured and restored."""
