"""`consensual demo` without a terminal: output, exit status and checks of the arguments."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from consensual.cli.demo.input_lines import DEFAULT_INPUT, read_lines
from consensual.cli.demo.scenario import Demo


def demo(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, '-m', 'consensual', 'demo', *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.more
def test_replicas_are_equal_after_partitions_and_membership_changes(tmp_path: Path) -> None:
    """The demo does all this while it replicates the lines of the input."""
    text = tmp_path / 'text'
    text.write_text('\n'.join(f'line {number}: ünïcödé' for number in range(300)))
    result = demo('--input', text, '--nodes', 3)
    assert result.returncode == 0, result.stdout + result.stderr
    assert '300 lines acknowledged, 0 failed' in result.stdout
    for event in (
        'cutting off',
        'reconnecting',
        'killing',
        'restarting',
        'attaching',
        'detaching',
        'transferred leadership',
    ):
        assert event in result.stdout
    assert result.stdout.rstrip().endswith('once and in the same order')


@pytest.mark.asyncio
async def test_demo_fails_if_a_replica_lacks_a_line(capsys: pytest.CaptureFixture[str]) -> None:
    """The digests differ then. Before, all replicas are equal."""
    run = Demo(['one', 'two'], size=3)
    await run.assemble()
    await run.write(2)
    await run.settle()
    assert run.report(throughput=1.0) == 0
    run.cluster.replicas['S3'].journal.commands.pop()
    assert run.report(throughput=1.0) == 1
    assert 'FAILED' in capsys.readouterr().out
    await run.cluster.close()


def test_default_input_has_at_least_5000_lines() -> None:
    """The demo replicates this text if `--input` is not given."""
    assert len(read_lines(DEFAULT_INPUT)) >= 5000


@pytest.mark.parametrize(
    ('content', 'message'),
    [(None, 'no such file'), (b'\xff\xfe\x00', 'not UTF-8'), (b'', 'nothing to replicate')],
)
def test_invalid_input_file_is_reported_in_one_line(
    content: bytes | None, message: str, tmp_path: Path
) -> None:
    """The file is missing, is not UTF-8, or is empty. The exit status is 2."""
    path = tmp_path / 'input'
    if content is not None:
        path.write_bytes(content)
    result = demo('--input', path)
    assert result.returncode == 2
    assert result.stdout == ''
    assert result.stderr.count('\n') == 1
    assert message in result.stderr
    assert str(path) in result.stderr


def test_directory_as_input_is_rejected(tmp_path: Path) -> None:
    result = demo('--input', tmp_path)
    assert result.returncode == 2
    assert result.stderr.count('\n') == 1


def test_fewer_than_three_nodes_are_rejected() -> None:
    """A cluster of two nodes cannot commit while one of them is cut off."""
    result = demo('--nodes', 2)
    assert result.returncode == 2
    assert 'argument --nodes: invalid choice' in result.stderr


def test_length_of_a_line_is_checked_as_json(tmp_path: Path) -> None:
    r"""The limit is 1,000,000 bytes. `ü` has 2 bytes in the file, but 6 in JSON: `\u00fc`."""
    path = tmp_path / 'input'
    path.write_text('ü' * 200_000, encoding='utf-8')
    result = demo('--input', path)
    assert result.returncode == 2
    assert result.stdout == ''
    assert result.stderr.count('\n') == 1
    assert 'line 1 is longer than' in result.stderr


def test_closed_output_pipe_causes_no_traceback(tmp_path: Path) -> None:
    """As in `python -m consensual demo | head -1`. The exit status is the one of SIGPIPE."""
    path = tmp_path / 'input'
    path.write_text('one line')
    with subprocess.Popen(
        [sys.executable, '-m', 'consensual', 'demo', '--input', str(path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        process.stdout.close()
        assert process.stderr is not None
        errors = process.stderr.read()
    assert errors == ''
    assert process.returncode == 141


def reset_sigint_handler() -> None:
    """Let SIGINT interrupt the process; a shell starts background jobs with SIGINT ignored."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def test_ctrl_c_stops_the_demo_without_a_traceback(tmp_path: Path) -> None:
    """The input is long, so that the demo is still running when SIGINT arrives."""
    path = tmp_path / 'input'
    path.write_text('\n'.join(f'line {number}' for number in range(200_000)))
    with subprocess.Popen(
        [sys.executable, '-m', 'consensual', 'demo', '--input', str(path), '--nodes', '3'],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=reset_sigint_handler,  # noqa: PLW1509 - needed where SIGINT is ignored
    ) as process:
        assert process.stdout is not None
        assert 'replicating' in process.stdout.readline() + process.stdout.readline()
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=20)
    assert (process.returncode, errors) == (130, '')
