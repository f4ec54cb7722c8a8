"""An earlier release opens the files of the present code until a later protocol is activated."""

from pathlib import Path

import pytest

from consensual.raft import RELEASE
from tests.support.history import ROOT, mark_release, package_of, read_releases, run_with

PROGRAM = """
import asyncio, sys
from contextlib import suppress
from dataclasses import dataclass
from consensual import Cluster, command
from consensual.raft.errors import ConsensualError, ProcessorFailed

@dataclass
class Counter:
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

    @command
    def fail(self) -> None:
        raise MemoryError  # which is recorded at once

async def main(data, *steps):
    async with Cluster('memory://a', peers=['memory://a'], state=Counter(), data=data) as cluster:
        with suppress(ProcessorFailed):
            await cluster.state.fail()
        for step in steps:
            await getattr(cluster.node.operations, step)()
        print(await cluster.state.add(), cluster.node.status.in_use)

try:
    asyncio.run(main(*sys.argv[1:]))
except ConsensualError:
    print('refused')
"""

PROTOCOLS = {
    it['version']: it['protocol']
    for it in read_releases().values()
    if 'commit' in it and it['protocol'] >= 4
}


@pytest.mark.parametrize(
    ('version', 'protocol'),
    [pytest.param(it, PROTOCOLS[it], marks=mark_release(it)) for it in PROTOCOLS],
)
def test_earlier_release_opens_the_files_until_a_later_protocol_is_activated(
    version: str, protocol: int, tmp_path: Path
) -> None:
    def run(code: Path, *steps: str) -> str:
        return run_with(code, '-c', PROGRAM, tmp_path / 'data', *steps).strip()

    old = package_of(version)
    assert [run(old), run(ROOT), run(old)] == [f'{n} consensual {protocol}' for n in (1, 2, 3)]
    assert run(ROOT, 'upgrade', 'take_agreed_snapshot') == f'4 consensual {RELEASE}'
    if protocol == RELEASE:
        assert [run(old), run(ROOT)] == [f'{n} consensual {RELEASE}' for n in (5, 6)]
    else:
        assert [run(old), run(ROOT)] == ['refused', f'5 consensual {RELEASE}']
