"""Programs end although they use an open client or cluster until the interpreter has ended.

By then, Python has stopped the threads with the event loops. It still calls `__del__`, and closes
generators that were not finished.
"""

import pytest

from consensual.testing.free_ports import free_url
from tests.support.objects.clusters import output_of

pytestmark = pytest.mark.more

OBJECTS = """
import gc, sys
from consensual.http import BlockingClient
from tests.support.objects.clusters import blocking_node

client = BlockingClient([sys.argv[1]])
cluster, closed = blocking_node(), blocking_node()
"""

DELETED = """
class Last:
    def __del__(self):
        calls = client.status, cluster.ready, cluster.lock('printer').__enter__
        for use in (*calls, cluster.start, closed.start, client.__exit__, cluster.stop):
            try:
                use()
                print('done', flush=True)
            except Exception as error:
                print(type(error).__name__, error, flush=True)

client.__enter__()
cluster.__enter__()
last = Last()
last.itself = last
"""

GENERATOR = """
def use():
    with client, cluster, cluster.lock('printer'):
        try:
            yield
        finally:
            print('closed', flush=True)

unfinished = use()
next(unfinished)
"""


def test_program_ends_although_a_deleted_object_uses_a_client_or_cluster() -> None:
    """Calls raise an error that says why, and closing does nothing."""
    lines = output_of(OBJECTS + DELETED, free_url()).splitlines()
    assert lines[5:] == ['done', 'done']
    for error in lines[:5]:
        assert 'cannot be used during interpreter shutdown' in error


def test_program_ends_although_a_generator_has_left_a_client_and_a_cluster_open() -> None:
    assert output_of(OBJECTS + GENERATOR, free_url()) == 'closed\n'
