"""The report on a failed test, which CI repeats at its end, has the logs of the processes."""

from tests.support.run_python import NO_PLUGINS, run_python

FAILING_TEST = """
import asyncio, sys
from tests.support.processes.program import Program

async def print_numbers():
    program = await Program([sys.executable, '-c', 'for n in range(100): print(n)']).start()
    await program.ended()
    return program

def test_that_passes():
    global earlier
    earlier = asyncio.run(print_numbers())

def test_of_a_cluster(tmp_path):
    (tmp_path / 'n1.log').write_text('no leader')
    program = asyncio.run(print_numbers())
    raise TimeoutError('no quorum')
"""


def test_report_has_the_name_the_error_and_the_last_lines_of_each_log(tmp_path):
    (tmp_path / 'test_it.py').write_text(FAILING_TEST, encoding='utf-8')
    arguments = '-p', 'tests.support.failures', f'--basetemp={tmp_path / "tmp"}'
    done = run_python('-m', 'pytest', *arguments, 'test_it.py', folder=tmp_path, **NO_PLUGINS)
    assert [line[3:] for line in done.stdout.splitlines() if line.startswith('!! ')] == [
        'FAILED test_it.py::test_of_a_cluster',
        'E       TimeoutError: no quorum',
        '-- -c for n in range(100): print(n)',
        *map(str, range(92, 100)),
        '-- n1.log',
        'no leader',
    ]
