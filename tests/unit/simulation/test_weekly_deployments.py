"""The short form of `year`."""

import pytest

from tests.unit.simulation.year import run_year


@pytest.mark.more
@pytest.mark.parametrize('nodes', [1, 3])
def test_weekly_deployments_keep_what_the_callers_were_told(nodes):
    events = run_year(seed=0, weeks=8, nodes=nodes)
    assert events['kills between the markers']
    assert events['deployments that stop all nodes']
    assert not events['snapshots by hand after rolling deployments']
