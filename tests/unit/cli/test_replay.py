"""`consensual replay` prints a trace line by line, and reports outputs that differ from it.

A trace records the inputs and outputs of Raft cores. A life of a node begins with its first start
and with each restart.
"""

import io
import os
import subprocess
import sys
from pathlib import Path

import pytest

from consensual import __version__
from consensual.cli import main
from consensual.cli.replay import describe_effects, describe_event
from consensual.raft import errors
from consensual.raft.core import commitment
from consensual.raft.core.command_batches import pack
from consensual.raft.core.effects import Effects, HardState, LogMessage, Write
from consensual.raft.core.events import (
    DeadlineReached,
    Event,
    LeaveRequested,
    ReplyReceived,
    RequestFailed,
    RequestReceived,
    SoloRequested,
    WriteCompleted,
)
from consensual.raft.core.log import Command
from consensual.raft.core.messages import (
    Accepted,
    AppendEntriesReply,
    ChangeMembership,
    Inquire,
    Propose,
    ReadIndex,
    Refused,
    TimeoutNow,
    TransferLeadership,
    VoteReply,
)
from consensual.testing.traces.recorder import Trace
from tests.support.core_values import address, append_entries, log_of, request_vote, route
from tests.support.http.served_cluster import Output
from tests.unit.testing.traces import begin_core, run_in_virtual_time

TO_A, BACK = route('b', 'a'), route('a', 'b')


def small_trace() -> Trace:
    """Return a trace of two nodes, with 11 lines: `a` starts a cluster of one, `b` only writes."""
    trace = Trace()
    a, b = begin_core(trace, 'a'), begin_core(trace, 'b', seed=2)
    a.step(SoloRequested(), 1.0)
    a.take_effects(1.0)
    a.step(WriteCompleted(1), 1.25)
    a.take_effects(1.25)
    trace.note('something else', 1.5)
    b.take_effects(2.0)
    b.step(WriteCompleted(1), 2.0)
    b.take_effects(2.0)
    return trace


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / 'run.trace'
    small_trace().save(path)
    return path


def lines_of(output: Output) -> list[str]:
    return output.readouterr().out.splitlines()


def replay(trace: Trace, folder: Path, output: Output) -> list[str]:
    """Replay a trace, which must succeed; return the printed lines."""
    trace.save(folder / 'other.trace')
    assert main(['replay', str(folder / 'other.trace')]) == 0
    return lines_of(output)


def test_each_record_is_shown_with_the_state_that_it_changed(path: Path, capsys: Output) -> None:
    """The line has its number, the time, the node and the event. An unchanged state is left out.

    `last 2/1` is the index and the term of the last entry.
    """
    assert main(['replay', str(path)]) == 0
    lines = lines_of(capsys)
    assert lines[:2] == [
        '     2        0.000  a  starts life 1, no data  =>  '
        'detached, term 0, vote -, last 0/0, commit 0, durable 0',
        '     3        0.000  b  starts life 1, no data  =>  '
        'detached, term 0, vote -, last 0/0, commit 0, durable 0',
    ]
    assert lines[2] == (
        '     4        1.000  a  solo requested  =>  '
        'leader, term 1, vote a, last 2/1, commit 0, durable 0, members a'
    )
    assert lines[3].startswith(
        '     5        1.000  a  write 1: term and vote, 2 entries from 1 on; logs: a is'
    )
    assert lines[4] == (
        '     6        1.250  a  write 1 is durable  =>  '
        'leader, term 1, vote a, last 2/1, commit 0, durable 2'
    )
    assert lines[6] == '     8        1.500     -- something else'
    assert lines[8] == '    10        2.000  b  write 1 is durable'
    assert lines[10:] == [
        '',
        'node  life  role      term  vote  last  commit  durable  members',
        'a     1     leader    1     a     2/1   2       2        a',
        'b     1     detached  0     -     0/0   0       0        -',
        '',
        'replayed 3 inputs of 2 nodes: all outputs match the trace',
    ]


def test_replay_shows_crashes_and_membership_changes(tmp_path: Path, capsys: Output) -> None:
    """The table at the end has a row for each life. `a/2` is the second life of `a`."""
    trace = Trace()
    run_in_virtual_time(trace)
    lines = replay(trace, tmp_path, capsys)
    # After the records: an empty line, a header, 5 rows, another empty line, and the summary.
    assert len(lines) == len(trace) + 1 + 1 + 5 + 2
    lives = [line.split()[:2] for line in lines[-7:-2]]
    assert sorted(lives) == [['a', '1'], ['a', '2'], ['b', '1'], ['c', '1'], ['d', '1']]
    text = '\n'.join(lines)
    for words in (
        '  -- crash a\n',
        '  a/2  AppendEntries from ',
        ' for RequestVote: term=',
        ' for RequestPreVote: term=',
        'granted=True',
        'deadline reached',
        ' failed\n',
        ' for AppendEntries up to ',
        'members a + b c',  # the voter a, and the learners b and c
        'members a > a b c',  # a joint change, from a to a, b and c
        'follower of c',
    ):
        assert words in text
    assert lines[-1].startswith('replayed ')
    assert lines[-1].endswith(' of 4 nodes: all outputs match the trace')


def test_options_select_nodes_and_lines(path: Path, capsys: Output) -> None:
    """Notes belong to no node, so `--node` does not hide them. Nothing is replayed after `--to`."""
    assert main(['replay', str(path), '--node', 'b']) == 0
    numbers = [line.split()[0] for line in lines_of(capsys) if line.startswith('  ')]
    assert numbers == ['3', '8', '9', '10', '11']
    assert main(['replay', str(path), '--from', '4', '--to', '5']) == 0
    lines = lines_of(capsys)
    assert [line.split()[0] for line in lines if line.startswith('  ')] == ['4', '5']
    assert 'a     1     leader    1     a     2/1   0       0        a' in lines
    assert lines[-1] == 'replayed 1 input of 2 nodes, up to line 5: all outputs match the trace'
    assert main(['replay', str(path), '--node', 'a', '--node', 'b', '--from', '11']) == 0
    lines = lines_of(capsys)
    assert [line.split()[0] for line in lines if line.startswith('  ')] == ['11']


def test_step_mode_waits_for_input_after_each_line(
    path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Enter continues, `s` prints all states, `q` quits, and other input prints this list.

    The list is also printed at the start, and the states at the end.
    """
    monkeypatch.setattr(sys, 'stdin', io.StringIO('\nwhat\ns\n\nq\n'))
    assert main(['replay', str(path), '--step']) == 0
    shown = capsys.readouterr()
    lines = shown.out.splitlines()
    assert [line.split()[0] for line in lines if line.startswith('  ')] == ['2', '3', '4']
    assert sum(line.startswith('node  life') for line in lines) == 2
    assert shown.err.count('q: quit') == 2
    assert lines[-1] == 'replayed 1 input of 2 nodes, up to line 4: all outputs match the trace'


def test_step_mode_quits_at_the_end_of_the_input_and_on_ctrl_c(
    path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Interrupted(io.StringIO):
        def readline(self, *_: object) -> str:
            raise KeyboardInterrupt

    for stdin in (io.StringIO('\n'), Interrupted()):
        monkeypatch.setattr(sys, 'stdin', stdin)
        assert main(['replay', str(path), '--step', '--node', 'b']) == 0
        assert ', up to line ' in lines_of(capsys)[-1]


def test_output_that_differs_from_the_trace_is_reported(path: Path, capsys: Output) -> None:
    """The report has both digests, the present output, and both versions of the library.

    The exit status is 1.
    """
    text = path.read_text()
    digest = text.splitlines()[4].split('"digest":"')[1][:8]
    path.write_text(text.replace(digest, '01234567').replace(__version__, '0.0.1', 1))
    assert main(['replay', str(path)]) == 1
    lines = lines_of(capsys)
    at = next(n for n, line in enumerate(lines) if line.startswith('DIVERGENCE: line 5: a '))
    assert f'digest is {digest}, but the trace has 01234567' in lines[at]
    assert lines[at + 1] == f'recorded by consensual 0.0.1, replayed by {__version__}'
    assert lines[at + 2].startswith('output of a now: write 1: term and vote, 2 entries')
    assert 'a     1     leader    1     a     2/1   0       0        a' in lines
    assert 'all outputs match the trace' not in '\n'.join(lines)


def test_recorded_violation_is_shown_in_its_line_and_at_the_end(
    tmp_path: Path, capsys: Output
) -> None:
    """The replay itself succeeds, because the violation is a part of the recorded run."""
    trace = small_trace()
    core = begin_core(trace, 'c')
    with pytest.raises(errors.InvariantViolated):
        core.step(WriteCompleted(99), 3.0)  # there is no write 99
    lines = replay(trace, tmp_path, capsys)
    violation = '  13        3.000  c  write 99 is durable  !!! InvariantViolated: write 99 was'
    assert sum(violation in line for line in lines) == 2
    assert sum(line.startswith('VIOLATION: ') for line in lines) == 1


def test_violation_while_outputs_are_taken_is_shown(
    tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that fails while its outputs are taken records nothing more.

    So the trace ends with the input. The replay then also takes the outputs, to find the error.
    """

    def raise_violation(*_: object) -> None:
        raise errors.InvariantViolated('on purpose')

    monkeypatch.setattr(commitment, 'advance_commit_index', raise_violation)
    trace = Trace()
    core = begin_core(trace)
    core.step(SoloRequested(), 1.0)
    lines = replay(trace, tmp_path, capsys)
    words = '     3        1.000  a  no output  !!! InvariantViolated: on purpose'
    assert lines[2].startswith(words)
    assert any(line.startswith(f'VIOLATION: {words}') for line in lines)


def test_refused_event_is_not_shown_as_a_violation(tmp_path: Path, capsys: Output) -> None:
    trace = Trace()
    core = begin_core(trace)
    with pytest.raises(errors.NotMember):
        core.step(LeaveRequested(), 1.0)
    core.take_effects(1.0)
    lines = replay(trace, tmp_path, capsys)
    assert lines[1].endswith(
        'a  leave requested  rejected, NotMember: a is not a member of a cluster'
    )
    assert 'VIOLATION' not in '\n'.join(lines)


def test_incomplete_last_line_is_reported_and_ignored(path: Path, capsys: Output) -> None:
    path.write_bytes(path.read_bytes()[:-20])
    assert main(['replay', str(path)]) == 0
    shown = capsys.readouterr()
    assert shown.err.count('\n') == 1
    assert f'{path}: line 11 is incomplete and was ignored' in shown.err
    assert shown.out.endswith('replayed 3 inputs of 2 nodes: all outputs match the trace\n')


def test_control_characters_in_a_trace_are_escaped(tmp_path: Path, capsys: Output) -> None:
    """Otherwise a trace could break lines and send escape sequences to the terminal."""
    trace = Trace()
    trace.note('one\ntwo \x1b[31m \u202e é', 0.0)
    begin_core(trace, 'a\nb')
    lines = replay(trace, tmp_path, capsys)
    assert lines[0].endswith(r'-- one\ntwo \x1b[31m \u202e é')
    assert r'  a\nb  starts' in lines[1]


@pytest.mark.parametrize(
    ('content', 'message'),
    [
        (None, 'no such file'),
        (b'', 'line 1: not a trace'),
        (b'\x89PNG\r\n\x00', 'line 1: not a trace'),
        (b'{"format":"consensual-trace","version":3,"library":"9.9"}\n', 'replay it with'),
        (small_trace().text().encode() + b'{"record":"take"}\n', 'line 12: invalid record'),
    ],
    ids=['missing', 'empty', 'foreign', 'version', 'broken'],
)
def test_invalid_trace_is_reported_in_one_line(
    content: bytes | None, message: str, tmp_path: Path, capsys: Output
) -> None:
    """Nothing is replayed, even if only the last line is invalid. The exit status is 2."""
    path = tmp_path / 'input'
    if content is not None:
        path.write_bytes(content)
    assert main(['replay', str(path)]) == 2
    shown = capsys.readouterr()
    assert shown.out == ''
    assert shown.err.startswith(f'replay: {path}')
    assert shown.err.count('\n') == 1
    assert message in shown.err


@pytest.mark.parametrize(
    ('options', 'message'),
    [
        (['--node', 'x'], "unknown node 'x'; nodes in the trace: a, b"),
        (['--from', '5', '--to', '4'], '--to 4 is before --from 5'),
    ],
    ids=['node', 'lines'],
)
def test_unknown_node_and_reversed_lines_are_rejected(
    options: list[str], message: str, path: Path, capsys: Output
) -> None:
    assert main(['replay', str(path), *options]) == 2
    shown = capsys.readouterr()
    assert (shown.out, shown.err.count('\n')) == ('', 1)
    assert message in shown.err


@pytest.mark.more
def test_replay_works_on_a_terminal_that_has_only_ascii(path: Path) -> None:
    """As `python -m consensual replay TRACE`."""
    trace = small_trace()
    trace.note('é', 3.0)
    trace.save(path)
    result = subprocess.run(
        [sys.executable, '-m', 'consensual', 'replay', str(path), '--step'],
        input='\n' * 20,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env={**os.environ, 'PYTHONIOENCODING': 'ascii'},
    )
    assert (result.returncode, result.stderr.count('\n')) == (0, 1)
    assert '-- \\xe9\n' in result.stdout
    assert result.stdout.endswith('replayed 3 inputs of 2 nodes: all outputs match the trace\n')


APPEND = append_entries(term=4, prev=(5, 2), entries=log_of([1, 2])[1:], commit=3)
EVENT_DESCRIPTIONS: list[tuple[Event, str]] = [
    (
        RequestReceived(1, APPEND),
        'AppendEntries from b: term=4, number=1, prev_log_index=5, prev_log_term=2, '
        'entries=(1 item, 1 command), leader_commit=3',
    ),
    (RequestReceived(1, TimeoutNow(TO_A, 4)), 'TimeoutNow from b: term=4'),
    (RequestReceived(1, Inquire(TO_A, 'x')), 'Inquire from b: request=x'),
    (
        RequestReceived(1, Propose(TO_A, pack([Command(1, n, 0, 'a', '1') for n in (1, 2, 4)]))),
        'Propose from b: payloads=(2 items, 3 commands)',
    ),
    (RequestReceived(1, ReadIndex(route('a', 'a'))), 'ReadIndex from itself'),
    (
        RequestReceived(1, ChangeMembership(TO_A, 'x', [address('d'), address('e')], ['c'])),
        'ChangeMembership from b: request=x, attach=[d e], detach=[c]',
    ),
    (RequestReceived(1, TransferLeadership(TO_A)), 'TransferLeadership from b'),
    (RequestReceived(1, TransferLeadership(TO_A, 'c')), 'TransferLeadership from b: target=c'),
    (
        ReplyReceived(APPEND, AppendEntriesReply(BACK, term=4, number=1, success=True)),
        'AppendEntriesReply from a for AppendEntries up to 6: term=4, number=1, success=True',
    ),
    (
        ReplyReceived(request_vote(term=4, last=(3, 2)), VoteReply(BACK, 4, False)),
        'VoteReply from a for RequestVote: term=4, granted=False',
    ),
    (ReplyReceived(TimeoutNow(TO_A, 4), Accepted(BACK)), 'Accepted from a for TimeoutNow'),
    (
        ReplyReceived(APPEND, Refused('busy')),
        'Refused from a for AppendEntries up to 6: reason=busy',
    ),
    (
        ReplyReceived(APPEND, Refused('busy', 'why')),
        'Refused from a for AppendEntries up to 6: reason=busy, detail=why',
    ),
    (
        ReplyReceived(ReadIndex(TO_A), Refused('x' * 201)),
        f'Refused from a for ReadIndex: reason={"x" * 200}…',
    ),
    (RequestFailed(APPEND), 'AppendEntries to a failed'),
    (WriteCompleted(7), 'write 7 is durable'),
    (DeadlineReached(), 'deadline reached'),
    (SoloRequested(), 'solo requested'),
]


@pytest.mark.parametrize(
    ('event', 'description'), EVENT_DESCRIPTIONS, ids=[text for _, text in EVENT_DESCRIPTIONS]
)
def test_description_of_an_event(event: Event, description: str) -> None:
    """All messages are printed in the same way, so there is one for each kind of field."""
    assert describe_event(event) == description


@pytest.mark.parametrize(
    ('effects', 'description'),
    [
        (Effects(), 'no output'),
        (Effects(deadline=3.0), 'no output'),
        (Effects(write=Write(3, HardState('a1'))), 'write 3: term and vote'),
        (
            Effects(write=Write(3, first_index=5, entries=log_of([1, 1]))),
            'write 3: 2 entries from 5 on',
        ),
        (Effects(reset=True, replies=[(1, Refused('x'))]), 'resets its state; sends 1 reply'),
        (Effects(first_committed_index=4, committed=log_of([1])), 'applies 4'),
        (Effects(first_committed_index=4, committed=log_of([1, 1])), 'applies 4 to 5'),
        (
            Effects(requests=[ReadIndex(TO_A), ReadIndex(BACK), Inquire(TO_A, 'x')]),
            'sends ReadIndex to a b; sends Inquire to a',
        ),
        (Effects(log_messages=[LogMessage(20, 'news')]), 'logs: news'),
    ],
    ids=lambda value: value if isinstance(value, str) else '',
)
def test_description_of_effects(effects: Effects, description: str) -> None:
    """The effects are in the order in which the driver carries them out."""
    assert describe_effects(effects) == description
