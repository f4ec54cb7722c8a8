"""The benchmarks run, and their ratios refer to existing measurements."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from benchmarks import cost, plot, workers
from benchmarks.host import cpu_time_of, describe_other_load
from benchmarks.network import RATIOS, ROWS, running
from benchmarks.network_systems import CLIENT, GRPC, Etcd, Serve
from benchmarks.size import find_missed
from benchmarks.tables import Ratio
from benchmarks.waiting_systems import ZooKeeper

ROOT = Path(__file__).parents[3]
LIMIT = 120
"""Seconds that a benchmark may take."""


@pytest.mark.long
def test_network_benchmark_prints_its_tables(tmp_path: Path) -> None:
    """The runs are short. Systems such as etcd are left out, so ratios to them are not measured."""
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'network'),
            *('--runs', '1', '--seconds', '0.5', '--trials', '1'),
            *('--systems', 'Serve', 'Cluster', '--directory', tmp_path),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    for text in (
        '; one run of 0.5 s.\n',
        '| 1 writer | `serve` | `Client` | ',
        '| 1 bulk call | `serve` | `Client` | ',
        '| 64 transactions, one key | `serve` | `Client` | ',
        '| 256 writers by REST | `serve` | bare HTTP | ',
        '| 1 writer | `Cluster` | on a follower | ',
        '| 1 linearizable reader | `Cluster` | on a follower | ',
        '| 256 writers by `Client` | not measured |\n',
        'freezing the leader to the next write, s |\n|---|---:|---:|\n| `serve` | ',
    ):
        assert text in result.stdout
    assert re.findall(r'failover, (\w+)', plot.draw(result.stdout)) == ['killed', 'silent']


@pytest.mark.skipif(sys.platform == 'win32', reason='the proxy needs epoll or kqueue')
def test_proxy_delays_the_client_and_the_peers(tmp_path: Path) -> None:
    with running(Serve, tmp_path, round_trip_ms=80) as cluster:
        assert cluster.call(CLIENT, 'read', callers=1, seconds=0.3)['p50_ms'] >= 2 * 80


@pytest.mark.skipif(sys.platform != 'linux', reason='reads /proc')
def test_cpu_time_of_a_process_is_what_it_measures_itself() -> None:
    before = time.process_time()
    measured = cpu_time_of(os.getpid())
    assert before - 0.05 <= measured <= time.process_time() + 0.05


def test_run_on_a_busy_machine_is_marked_as_not_valid() -> None:
    assert 'not valid' in describe_other_load(0.25)
    assert 'not valid' not in describe_other_load(0.02)


@pytest.mark.long
def test_directory_of_a_benchmark_may_be_relative(tmp_path: Path) -> None:
    """The processes that write the files run in another directory."""
    (tmp_path / 'files').mkdir()
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'size', '--directory', 'files'),
            *('--only', 'growth', '--commands', '2000', '--keys', '1'),
        ],
        cwd=tmp_path,
        env={**os.environ, 'PYTHONPATH': str(ROOT)},
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )
    assert 'files: ' in result.stdout, result.stderr


@pytest.mark.long
def test_size_benchmark_prints_its_tables(tmp_path: Path) -> None:
    """Each kind of data has a table with all steps."""
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'size', '--only', 'objects', 'keys'),
            *('--numbers', '1000', '--seconds', '1', '--snapshots', '1', '--directory', tmp_path),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )
    lines = result.stdout.splitlines()
    assert '| objects | 1,000 consensual |' in lines, result.stderr
    assert '| keys | 1,000 consensual serve |' in lines, result.stderr
    steps = [line for line in lines if line.startswith('| longest turn of the event loop')]
    assert len(steps) == 2 * 5
    assert all(float(step.split('|')[2]) > 0 for step in steps if 'a snapshot' in step)


def test_size_benchmark_names_the_limits_that_are_exceeded() -> None:
    """A step is compared with the time in which there were only writes."""
    good = {'turn_ms': 100.0, 'slowest_ms': 50.0, 'memory': 220.0, 'term': 1, 'failed': 0}
    idle = good | {'slowest_ms': 10.0, 'memory': 100.0}
    assert find_missed({'idle': idle, 'snapshot': good}) == []
    bad = {'turn_ms': 101.0, 'slowest_ms': 51.0, 'memory': 221.0, 'term': 2, 'failed': 3}
    assert find_missed({'idle': idle, 'snapshot': bad}) == [
        'a snapshot: a turn of 101 ms',
        'a snapshot: a write of 51 ms, 5.1 times the slowest one without it',
        'a snapshot: 221 MB of memory, 2.2 times that without it',
        'a snapshot: the leader has changed',
        'a snapshot: 3 writes have failed',
    ]


def test_every_ratio_refers_to_a_measurement() -> None:
    assert {row for ratio in RATIOS for row in (ratio.column, ratio.baseline)} <= {*ROWS}


def test_ratio_compares_medians_if_both_were_measured() -> None:
    ratio = Ratio('writers / etcd', 'writers', 'ours', 'etcd')
    ours = {('writers', 'ours'): [19.0, 10.0, 90.0]}
    assert ratio.format(ours | {('writers', 'etcd'): [10.0]}) == '1.90'
    assert ratio.format(ours) == 'not measured'


@pytest.mark.long
@pytest.mark.skipif(sys.version_info < (3, 12), reason='needs sys.monitoring')
def test_cost_of_a_lone_command_repeats_within_one_percent() -> None:
    """Its messages are a request and a reply, for the client and for each follower."""
    first, second = (cost.measure(cost.LOADS['lone'], ROOT) for _ in range(2))
    assert (first['commands'], first['messages']) == (1, 6)
    assert first['bytecodes'] == pytest.approx(second['bytecodes'], rel=0.01)


@pytest.mark.long
@pytest.mark.skipif(sys.version_info < (3, 12), reason='needs sys.monitoring')
def test_cost_in_memory_counts_a_request_and_a_reply_for_each_follower() -> None:
    figures = cost.measure(cost.LOADS['enqueue'], ROOT)
    assert (figures['commands'], figures['messages']) == (1, 4)


@pytest.mark.long
@pytest.mark.skipif(sys.version_info < (3, 12), reason='needs sys.monitoring')
def test_cost_by_grpc_counts_calls_that_have_reached_the_store() -> None:
    load = cost.LOADS['grpc-put-deadline']._replace(callers=8, times=16)
    assert cost.measure(load, ROOT)['commands'] == 1


@pytest.mark.long
@pytest.mark.skipif(sys.version_info < (3, 12), reason='needs sys.monitoring')
def test_cost_of_an_order_includes_its_job() -> None:
    """One command places the order, and another one finishes its job."""
    load = cost.LOADS['order-lone']._replace(times=2)
    assert cost.measure(load, ROOT)['commands'] >= 2


def test_benchmarks_do_not_need_pytest() -> None:
    """The README runs them after `pip install '.[http]'`, which does not install pytest."""
    program = "import sys; sys.modules['pytest'] = None; import benchmarks.network"
    result = subprocess.run(
        [sys.executable, '-c', program], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stderr) == (0, '')


@pytest.mark.long
def test_durable_benchmark_counts_each_command_of_a_batch(tmp_path: Path) -> None:
    """The log may also get a few commands of the nodes themselves."""
    figures = workers.run('durable', 'closed64', 640, tmp_path)
    assert min(figures['commands']) >= 640 > max(figures['syncs'])


def run_memory_benchmark(*options: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'memory'),
            *('--runs', '1', '--numbers', '64', '--modes', 'closed64', *options),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )


@pytest.mark.long
def test_memory_benchmark_prints_the_published_steps() -> None:
    """Each has a CPU time and an elapsed time."""
    result = run_memory_benchmark()
    assert result.returncode == 0, result.stderr
    row = re.compile(r'^\| (.+) \| current \| [\d.]+ \(.+\) \| [\d.]+ \(.+\) \|$', re.MULTILINE)
    steps = row.findall(result.stdout)
    assert len(steps) == 3
    assert steps == row.findall(plot.RESULTS.read_text(encoding='utf-8'))


@pytest.mark.long
def test_memory_benchmark_refuses_a_directory_without_the_original(tmp_path: Path) -> None:
    """Otherwise it would publish this library's figures as those of 0.2.3."""
    result = run_memory_benchmark('--original', tmp_path)
    assert result.returncode == 2
    assert 'does not contain consensual 0.2.3' in result.stderr


def run_waiting_benchmark(directory: Path, *options: str) -> dict[str, list[str]]:
    """Return the cells of its tables, by the first one of each row."""
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'waiting', '--directory', directory),
            *('--runs', '1', '--seconds', '0.1', *options),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    lines = [line for line in result.stdout.splitlines() if line.startswith('|')]
    rows = [[cell.strip() for cell in line.split('|')[1:-1]] for line in lines]
    return {name: cells for name, *cells in rows}


@pytest.mark.long
def test_waiting_benchmark_measures_all_ratios_but_those_with_kazoo(tmp_path: Path) -> None:
    """The times are not checked, because the machine may be busy."""
    rows = run_waiting_benchmark(tmp_path, '--alone', '--samples', '3', '--idle', '0.5')
    missing = [name for name, cells in rows.items() if cells[0] == 'not measured']
    assert missing == [f'jobs/s with {n} / kazoo' for n in ('1 worker', '4 workers', '40 workers')]
    assert float(rows['jobs/s with 40 workers'][0].replace(',', '')) > 0
    assert len(rows['turns of a lock in the store, /s']) == 5  # up to 200 callers
    # A job is added, taken and finished.
    assert min(float(cell.replace(',', '')) for cell in rows['commands per job']) >= 3


@pytest.mark.long
def test_waiting_benchmark_compares_with_kazoo(tmp_path: Path) -> None:
    if command := ZooKeeper.install_command():
        pytest.skip(f'needs: {command}')
    rows = run_waiting_benchmark(tmp_path, '--only', 'jobs', '--warm-up', '0.1')
    assert float(rows['jobs/s with 4 workers / kazoo'][0]) > 0


@pytest.mark.long
def test_waiting_benchmark_compares_with_the_lock_of_etcd(tmp_path: Path) -> None:
    if command := Etcd.install_command(GRPC):
        pytest.skip(f'needs: {command}')
    rows = run_waiting_benchmark(tmp_path, '--only', 'locks')
    assert len(rows["turns of etcd's lock, /s"]) == 5


def test_plot_shows_the_published_tables() -> None:
    drawn = plot.draw(plot.RESULTS.read_text(encoding='utf-8'))
    assert plot.PICTURE.read_text(encoding='utf-8') == drawn, 'run: python -m benchmarks.plot'


def test_readme_has_the_published_figures() -> None:
    """It rounds rates to hundreds, and latencies to a tenth of a millisecond."""
    published = next(plot.read_tables(plot.RESULTS.read_text(encoding='utf-8')))
    rows = {(row['load'], row['system'], row['caller']): row for row in published}

    def rate(system: str, caller: str) -> str:
        median = rows['256 writers', system, caller]['per second'].split()[0]
        return f'{round(int(median.replace(",", "")), -2):,}/s'

    def latency(system: str, caller: str) -> str:
        return f'{float(rows["1 writer", system, caller]["p50 ms"].split()[0]):.1f} ms'

    _, _, speed = (ROOT / 'README.md').read_text(encoding='utf-8').partition('\n## Speed\n')
    shown = next(plot.read_tables(speed))
    assert [list(row.values())[1:] for row in shown] == [
        [rate('serve', 'Client'), rate('etcd', GRPC)],
        [rate('serve', GRPC), rate('etcd', GRPC)],
        [latency('serve', 'Client'), latency('etcd', GRPC)],
    ]


def test_bars_of_the_plot_are_proportional_to_the_medians() -> None:
    drawn = plot.draw(
        f'| {plot.JOBS} | workers: 1 |\n|---|---:|\n'
        '| consensual, work | 500 (1 to 900) |\n| Redis | 2,000 (1 to 9,000) |\n'
    )
    assert re.findall(r'width="(\d+)"', drawn) == ['40', '160']


@pytest.mark.long
@pytest.mark.parametrize('form', ['served', 'embedded'])
def test_scale_benchmark_prints_a_row_for_each_step(tmp_path: Path, form: str) -> None:
    result = subprocess.run(
        [
            *(sys.executable, '-m', 'benchmarks', 'scale', '--shares', '0.002'),
            *('--forms', form, '--seconds', '1', '--directory', tmp_path),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=False,
    )
    rows = [line.split(' | ') for line in result.stdout.splitlines() if line.startswith('| ')]
    assert len(rows) == 1 + 6, result.stderr
    assert all(float(memory) > 0 for *_, memory, _, _ in rows[1:])
