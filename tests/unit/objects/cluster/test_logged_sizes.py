"""Sizes in the log have units."""

import pytest

from tests.support.marks import in_virtual_time
from tests.support.objects.clusters import three_nodes
from tests.support.objects.shared_parts import Shared
from tests.support.waiting import until

pytestmark = in_virtual_time


@pytest.mark.parametrize(
    ('quota', 'text'), [(5000, '5,000 bytes'), (64 << 20, '67.1 MB'), (8_402_142_549, '8.4 GB')]
)
async def test_quota_is_logged_in_a_unit_that_fits(
    quota: int, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level('INFO')
    async with three_nodes(Shared, quota=quota):
        await until(lambda: 'the quota is' in caplog.text)
    assert text in caplog.text
