"""Commands whose arguments all have defaults can be called without any, from everywhere."""

import json
from pathlib import Path

import pytest

from consensual import Cluster, command
from consensual.cli import main
from consensual.http import Client
from consensual.raft.errors import InvalidParameters
from consensual.testing.free_ports import free_url
from tests.support.http.served_cluster import consensual
from tests.support.http.serving import ask, served

pytestmark = pytest.mark.asyncio


class Shop:
    """A shop that can be closed several times."""

    closed: int

    def __init__(self) -> None:
        self.closed = 0

    @command
    def close(self, times: int = 1) -> int:
        """Close the shop."""
        self.closed += times
        return self.closed

    @command
    def rename(self, name: str) -> None:
        """Do nothing with the name."""


async def test_command_without_arguments_needs_no_json(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The log has the defaults, so that all nodes use the same, also after they have changed."""
    url = free_url()
    async with Cluster(url, peers=[url], state=Shop(), data=tmp_path) as cluster:
        assert await cluster.node.execute('close') == 1
        async with Client([url]) as client:
            assert await client.execute('close') == 2
            with pytest.raises(InvalidParameters, match='missing required field `name`'):
                await client.execute('rename')
        async with served(cluster.node) as http:
            assert (await ask(http, 'POST', '/close')).result == 3
            assert await consensual('call', 'close', '--node', http.make_url('/')) == 0
        assert capsys.readouterr().out == '4\n'
    assert main(['storage', 'export', str(tmp_path / f'{url.host}-{url.port}.db')]) == 0
    entries = map(json.loads, capsys.readouterr().out.splitlines())
    assert [it['parameters'] for it in entries if it.get('action') == 'close'] == 4 * [{'times': 1}]
