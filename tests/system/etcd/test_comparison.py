"""The comparison with etcd finds differences, and finds none between consensual and etcd."""

from collections.abc import Sequence
from contextlib import closing

import pytest
from hypothesis import settings

from tests.system.etcd.comparison import compare, find_difference
from tests.system.etcd.examples import WATCHES
from tests.system.etcd.sequences import Request, Step, with_outage, with_pages
from tests.system.etcd.server import Answers, Server
from tests.system.etcd.stores import ETCD, running_consensual, running_etcd, running_pair

LEADER = {'name': b'e', 'key': b'e/1a', 'rev': 4, 'lease': 26}

ELECTIONS = [
    Request('lease/grant', {'ID': 26, 'TTL': 1000}),
    Request('lock/lock', {'name': b'l', 'lease': 99}),
    Request('lock/lock', {'name': b'l', 'lease': 26}),
    Request('lock/unlock', {}),
    Request('lock/unlock', {'key': b'l/1a'}),
    Request('lock/unlock', {'key': b'l/1a'}),
    Request('election/leader', {'name': b'e'}),
    Request('election/campaign', {'name': b'e', 'lease': 99}),
    Request('election/campaign', {'name': b'e', 'lease': 26, 'value': b'1'}),
    Request('election/proclaim', {'value': b'2'}),
    Request('election/proclaim', {'leader': {**LEADER, 'rev': 3}, 'value': b'2'}),
    Request('election/proclaim', {'leader': LEADER, 'value': b'2'}),
    Request('election/leader', {'name': b'e'}),
    Request('election/resign', {}),
    Request('election/resign', {'leader': {**LEADER, 'rev': 3}}),
    Request('election/resign', {'leader': LEADER}),
    Request('election/leader', {'name': b'e'}),
]
"""Requests that do not have to wait."""


class WithoutPrevious(Server):
    """A server that ignores `prev_kv`."""

    def run(self, steps: Sequence[Step]) -> Answers:
        changed = [
            Request(step.path, {**step.body, 'prev_kv': False})
            if isinstance(step, Request) and isinstance(step.body, dict)
            else step
            for step in steps
        ]
        return super().run(changed)


@pytest.mark.more
@pytest.mark.skipif(ETCD is None, reason='etcd is not installed')
@pytest.mark.hypothesis  # so that `--long` draws more examples
def test_consensual_gives_the_answers_of_etcd(consensual: Server) -> None:
    """`test_recording` compares sequences that were drawn earlier."""
    with running_etcd() as url:
        etcd = Server(url, timeout=30)
        difference = find_difference(etcd, consensual, count=settings().max_examples)
        etcd.close()
    assert difference is None, str(difference)


@pytest.mark.more
@pytest.mark.skipif(ETCD is None, reason='etcd is not installed')
@pytest.mark.hypothesis  # so that `--long` draws more examples
# The test's requests go through protobuf's parser of JSON, which warns from Python 3.15 on.
@pytest.mark.filterwarnings('ignore:invalid character .* in URL-safe Base64 data')
def test_consensual_gives_the_answers_of_etcd_by_grpc() -> None:
    with running_etcd('grpc') as etcd_url, running_consensual('grpc') as url:
        etcd, other = Server(etcd_url, timeout=30), Server(url, timeout=30)
        try:
            difference = find_difference(etcd, other, count=settings().max_examples)
            assert difference is None, str(difference)
            for name, steps in WATCHES.items():
                if name != 'a watch of an unknown filter':  # protobuf cannot encode its name
                    compare(steps, etcd, other)
            compare(ELECTIONS, etcd, other)
        finally:
            etcd.close()
            other.close()


@pytest.mark.more
@pytest.mark.skipif(ETCD is None, reason='etcd is not installed')
def test_locks_and_elections_by_json_have_the_answers_of_etcd(consensual: Server) -> None:
    with running_etcd() as url, closing(Server(url, timeout=30)) as etcd:
        compare(ELECTIONS, etcd, consensual)


@pytest.mark.more
@pytest.mark.skipif(ETCD is None, reason='etcd is not installed')
@pytest.mark.hypothesis  # so that `--long` draws more examples
def test_pages_between_writes_and_compactions_are_those_of_etcd(consensual: Server) -> None:
    with running_etcd() as url, closing(Server(url, timeout=30)) as etcd:
        count = settings().max_examples
        difference = find_difference(etcd, consensual, count=count, drawn=with_pages())
    assert difference is None, str(difference)


@pytest.mark.long
@pytest.mark.skipif(ETCD is None, reason='etcd is not installed')
@pytest.mark.parametrize('scheme', ['http', 'grpc'])
def test_answers_and_events_in_an_outage_are_those_of_etcd(scheme: str) -> None:
    with running_pair('etcd', scheme) as etcd, running_pair('consensual', scheme) as other:
        difference = find_difference(etcd, other, count=5, drawn=with_outage())
    assert difference is None, str(difference)


@pytest.mark.more
def test_an_answer_that_differs_is_found_and_its_sequence_is_the_smallest(
    consensual: Server,
) -> None:
    with running_consensual() as url:
        broken = WithoutPrevious(url, timeout=30)
        difference = find_difference(consensual, broken, count=1000)
        broken.close()
    assert difference is not None
    first, second = difference.steps
    assert isinstance(first, Request)
    assert isinstance(second, Request)
    assert (first.path, second.path) == ('kv/put', 'kv/put')
    assert second.body == {'key': b'a', 'value': b'', 'prev_kv': True}
