"""A call is repeated after temporary errors, and after no others."""

from datetime import timedelta
from math import inf, nan
from unittest.mock import AsyncMock

import pytest

from consensual import LeaseLost, NodeStopped, NoLeader, NotInUse, OutcomeUnknown, TooManyWaiting
from consensual.raft.calls.retries import retry_temporary
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time


async def test_call_is_repeated_until_it_succeeds_and_one_error_is_reported() -> None:
    first = NoLeader()
    reported: list[Exception] = []
    call = AsyncMock(side_effect=[first, OutcomeUnknown(), 7])
    assert await retry_temporary(call, on_first_retry=reported.append) == 7
    assert reported == [first]


@pytest.mark.parametrize('error', [NotInUse, TooManyWaiting, NodeStopped, LeaseLost, KeyError])
async def test_lasting_error_is_raised(error: type[Exception]) -> None:
    with pytest.raises(error):
        await retry_temporary(AsyncMock(side_effect=[error(), 7]))


@pytest.mark.parametrize('delay', [timedelta(seconds=1), '1', None, -1, inf, nan])
async def test_invalid_delay_is_refused_before_the_first_attempt(delay: float) -> None:
    call = AsyncMock()
    with pytest.raises((TypeError, ValueError), match='invalid delay'):
        await retry_temporary(call, delay=delay)
    call.assert_not_called()
