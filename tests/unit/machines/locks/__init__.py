"""The state machine `Lock`. For its callers, see `tests.unit.handles.locks`."""
