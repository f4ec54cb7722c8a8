"""A mistake gets two lines: the error with a suggestion, and the help of the right command."""

import pytest

from tests.support.http.served_cluster import Output, run

UNKNOWN = 'unrecognized arguments:'
PUT = '`consensual call QUEUE.put`'
REMOVED = 'no longer exists, because it gained nothing: remove it'
PREFIX = '`kv range PREFIX` lists the keys with a prefix'


@pytest.mark.parametrize(
    ('line', 'command', 'error'),
    [
        ('stauts', '', "unknown command 'stauts'; did you mean `status`?"),
        ('remove', '', "unknown command 'remove'; did you mean `detach`?"),  # not `demote`
        ('restore file', '', "unknown command 'restore'; did you mean `serve --restore`?"),
        ('get key', '', "unknown command 'get'; did you mean `kv get`?"),
        ('queue pause', '', "unknown command 'queue'; did you mean `jobs`?"),
        ('version', '', "unknown command 'version'; did you mean `--version`?"),
        ('list', '', "unknown command 'list'"),
        ('help stauts', '', "unknown command 'stauts'; did you mean `status`?"),
        ('kv list', 'kv', "unknown command 'list'; did you mean `range`?"),
        ('kv set a 1', 'kv', "unknown command 'set'; did you mean `put`?"),
        ('jobs --qu mails lsit', 'jobs', "unknown command 'lsit'; did you mean `list`?"),
        ('jobs unpause', 'jobs', "unknown command 'unpause'; did you mean `resume`?"),
        ('kv rm a', 'kv', "unknown command 'rm'; did you mean `delete`?"),
        ('jobs rm 2', 'jobs', "unknown command 'rm'; did you mean `cancel` or `drop`?"),
        ('jobs remove 2', 'jobs', "unknown command 'remove'; did you mean `cancel` or `drop`?"),
        ('jobs put 1', 'jobs', f"unknown command 'put'; did you mean {PUT}?"),
        ('jobs add 1', 'jobs', f"unknown command 'add'; did you mean {PUT}?"),
        ('snapshot save a', 'snapshot', f'{UNKNOWN} save a; did you mean `consensual backup`?'),
        ('status --jsno', 'status', f'{UNKNOWN} --jsno; did you mean `--json`?'),
        ('status --url secret', 'status', f'{UNKNOWN} --url; did you mean `--node`?'),
        ('kv get a --url=secret', 'kv get', f'{UNKNOWN} --url; did you mean `--node`?'),
        (
            'verify --operator-token-file file',
            'verify',
            f'{UNKNOWN} --operator-token-file; did you mean `--token-file`?',
        ),
        ('kv get a/ --prefix', 'kv get', f'{UNKNOWN} --prefix; {PREFIX}'),
        ('status --prefix', 'status', f'{UNKNOWN} --prefix'),
        ('jobs --password secret', 'jobs', f'{UNKNOWN} --password'),
        ('--node secret status', '', f'{UNKNOWN} --node; put options at the end'),
        ('kv --text get a', 'kv', f'{UNKNOWN} --text; put options at the end'),
        ('serve --inline-writes', 'serve', f'--inline-writes {REMOVED}'),
        ('jobs list mails', 'jobs list', f'{UNKNOWN} mails; did you mean `--queue mails`?'),
        ('probe now', 'probe', f'{UNKNOWN} now'),
        ('probe \x1b[2J', 'probe', rf'{UNKNOWN} \x1b[2J'),
        ('kv get', 'kv get', 'the following arguments are required: KEY'),
    ],
)
def test_mistake_gets_two_lines(line: str, command: str, error: str, capsys: Output) -> None:
    program = f'consensual {command}'.strip()
    assert run(*line.split()) == 2
    expected = f'{program}: error: {error}\nRun `{program} --help` for usage.\n'
    assert capsys.readouterr() == ('', expected)


@pytest.mark.parametrize('line', ['--token secret', 'kv --token secret', 'kv --password secret'])
def test_help_does_not_take_the_value_of_an_option_for_a_command(line: str, capsys: Output) -> None:
    assert run('help', *line.split()) == 0
    assert 'secret' not in ''.join(capsys.readouterr())
