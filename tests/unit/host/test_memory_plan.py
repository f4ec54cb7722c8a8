"""How a node divides its memory."""

import pytest

from consensual._host.memory_plan import MemoryPlan

MIB = 1 << 20


def test_shares_of_one_gibibyte_are_those_of_the_manual() -> None:
    plan = MemoryPlan(1024 * MIB)
    assert (plan.request_unit, plan.responses, plan.log) == (32 * MIB, 128 * MIB, 32 * MIB)
    assert (plan.store_quota(4), plan.object_quota(has_files=True)) == (128 * MIB, 320 * MIB)


@pytest.mark.parametrize('mebibytes', [256, 512, 1024, 2048, 8192, 65536])
def test_all_shares_together_leave_room_for_python(mebibytes: int) -> None:
    plan = MemoryPlan(mebibytes * MIB)
    traffic = 8 * plan.request_unit + plan.responses + plan.pending_commands
    data = max(plan.store_quota(4), plan.object_quota(has_files=True))
    assert traffic + plan.log + data <= plan.limit - 64 * MIB
