"""The output of a forked capture is freed without the garbage collector, which may be late."""

import pytest

from consensual._host.forked_job import IS_SUPPORTED
from tests.support.objects.clusters import output_of

PROGRAM = """
import gc, threading, warnings, weakref
from consensual._host.forked_job import ForkedJob
from consensual.raft.large_state.spool import Spool

warnings.simplefilter('ignore')
gc.disable()
job = ForkedJob(iter, iter([b'state']), Spool().collect)
print(job.result.result().data)
result = weakref.ref(job.result)
for thread in {*threading.enumerate()} - {threading.current_thread()}:
    thread.join()
del job
print(result())
"""


@pytest.mark.skipif(not IS_SUPPORTED, reason='captures fork only on Linux')
def test_result_is_freed_with_its_job() -> None:
    assert output_of(PROGRAM) == "b'state'\nNone\n"
