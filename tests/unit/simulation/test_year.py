"""The short form of `year`."""

import pytest

from tests.unit.simulation.year import run_year


@pytest.mark.more
def test_weekly_deployments_keep_what_the_callers_were_told():
    events = run_year(seed=0, weeks=8)
    assert events['kills between the markers']
    assert events['flags retired after an automatic snapshot']
