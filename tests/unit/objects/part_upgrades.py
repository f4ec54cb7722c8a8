"""Upgrades the machine of an object with parts."""

from consensual.objects.machine import ObjectMachine
from consensual.raft import RELEASE
from consensual.raft.records import Program
from consensual.raft.schema.compatibility import activate_schema, find_missing


async def upgrade(old: ObjectMachine, state: object) -> ObjectMachine:
    """Return a machine that has restored the state of another version, and activated its own."""
    new = ObjectMachine(state)
    assert find_missing(new.shape, old.shape) == ''
    active = Program(release=RELEASE, shape=activate_schema(old.shape, ''))
    for machine in old, new:
        machine.use(active, is_restoring=True)
    new.restore(old.snapshot())
    assert new.snapshot() == old.snapshot()
    later = Program(release=RELEASE, shape=activate_schema(new.shape, active.shape))
    if (converting := new.use(later)) is not None:
        await converting
    return new
