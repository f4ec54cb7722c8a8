"""A command whose result is its output succeeds only if the file system has taken all of it."""

import errno
import io
import os
import sys
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from functools import partial
from types import SimpleNamespace

import pytest

from consensual.storage.backup import write_backup
from tests.support.http.served_cluster import cluster_served, consensual
from tests.support.sqlite.sqlite_files import make

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform != 'linux', reason='other systems sync and fail differently'),
]

COMMANDS = [
    'backup - --node {url}',
    'kv export --node {url}',
    'storage export {folder}/node.db',
    'state --node {url}',
    'state --backup {folder}/backup.db',
]


@contextmanager
def healthy(path):
    with path.open('wb') as file:
        yield file.fileno()


@contextmanager
def full_before_the_last_byte(path):
    """The last write is short. `path` has the whole output of an earlier run."""
    import resource  # noqa: PLC0415 - not on every platform

    limit = 1 << 30  # so high that no other file reaches it
    room = path.stat().st_size - 1
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    with healthy(path) as descriptor:
        os.lseek(descriptor, limit - room, os.SEEK_SET)
        resource.setrlimit(resource.RLIMIT_FSIZE, (limit, hard))
        try:
            yield descriptor
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
            path.unlink()


@contextmanager
def full_pipe_that_does_not_block(_path):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    try:
        yield writer
    finally:
        os.close(reader)
        os.close(writer)


@contextmanager
def read_only(path):
    with path.open('rb') as file:
        yield file.fileno()


@contextmanager
def failing(name, number, path):
    """The function `name` of `os` fails for the file, like `close` on a share over its quota."""

    def refuse(descriptor):
        is_output = os.path.samestat(os.fstat(descriptor), path.stat())
        original(descriptor)
        if is_output:
            raise OSError(number, os.strerror(number))

    original = getattr(os, name)
    with healthy(path) as descriptor, pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, name, refuse)
        yield descriptor


FAULTS = {  # with the cause that the command must name, and the commands that notice it
    'short write': (full_before_the_last_byte, 'File too large', COMMANDS),
    'blocked write': (full_pipe_that_does_not_block, 'without blocking', COMMANDS),
    'failed write': (read_only, 'Bad file descriptor', COMMANDS),
    'quota at close': (partial(failing, 'close', errno.EDQUOT), 'uota exceeded', COMMANDS),
    'denial at close': (partial(failing, 'close', errno.EACCES), 'Permission denied', COMMANDS),
    # The others do not sync, because a mounted bucket may accept no second export afterwards.
    'failed sync': (partial(failing, 'fsync', errno.ENOSPC), 'No space left', COMMANDS[:1]),
    'unsupported sync': (partial(failing, 'fsync', errno.EINVAL), '', []),
}


async def run_into(output, line, *, is_buffered=True):
    """Run a command whose standard output is the descriptor that `output` yields."""
    with ExitStack() as stack:
        raw = io.FileIO(stack.enter_context(output), 'w', closefd=False)
        buffer = io.BufferedWriter(raw) if is_buffered else raw  # as with PYTHONUNBUFFERED
        stream = io.TextIOWrapper(buffer, 'utf-8', write_through=not is_buffered)
        stack.enter_context(redirect_stdout(stack.enter_context(stream)))
        stack.enter_context(pytest.MonkeyPatch.context()).setattr(sys, '__stdout__', stream)
        return await consensual(*line.split())


@pytest.mark.parametrize('is_buffered', [True, pytest.param(False, id='unbuffered')])
@pytest.mark.parametrize('fault', FAULTS)
@pytest.mark.parametrize('command', COMMANDS)
async def test_refused_output_fails_the_command(command, fault, is_buffered, tmp_path, capsys):
    faulty, cause, noticing = FAULTS[fault]
    path = tmp_path / 'output'
    async with cluster_served(1) as (node,):
        await node.execute('put', {'key': 'a', 'value': 1})
        if 'node.db' in command:
            await make(tmp_path / 'node.db')
        if 'backup.db' in command:
            write_backup(tmp_path / 'backup.db', await node.operations.back_up())
        line = command.format(url=node.url, folder=tmp_path)
        assert await run_into(healthy(path), line, is_buffered=is_buffered) == 0
        capsys.readouterr()
        status = await run_into(faulty(path), line, is_buffered=is_buffered)
    errors = capsys.readouterr().err
    if command in noticing:
        assert status == 1
        assert errors.startswith('consensual: the output is incomplete: ')
        assert cause in errors
    else:
        assert (status, 'incomplete' in errors) == (0, False)


async def test_applied_change_succeeds_although_its_output_is_refused_at_close(tmp_path):
    """Status 1 means that the change was rejected, so the caller would repeat it."""
    async with cluster_served(1) as (node,):
        output = failing('close', errno.EDQUOT, tmp_path / 'output')
        assert await run_into(output, f'kv put a 1 --node {node.url}') == 0


async def test_file_of_the_caller_of_main_is_not_closed(tmp_path):
    """Closing any descriptor of a file would release the caller's POSIX locks on it."""
    async with cluster_served(1) as (node,):
        with (
            failing('close', errno.EDQUOT, tmp_path / 'output') as descriptor,
            io.TextIOWrapper(io.FileIO(descriptor, 'w', closefd=False), 'utf-8') as stream,
            redirect_stdout(stream),
        ):
            assert await consensual('state', '--node', node.url) == 0


async def test_short_write_to_a_file_of_the_caller_of_main_fails_the_command(tmp_path, capsys):
    """Under PYTHONUNBUFFERED, `TextIOWrapper(sys.stdout.buffer, 'utf-8')` is such a stream."""

    async def export_into(output):
        with (
            output as descriptor,
            io.TextIOWrapper(io.FileIO(descriptor, 'w', closefd=False), 'utf-8') as stream,
            redirect_stdout(stream),
        ):
            return await consensual('storage', 'export', tmp_path / 'node.db')

    await make(tmp_path / 'node.db')
    assert await export_into(healthy(tmp_path / 'output')) == 0
    assert await export_into(full_before_the_last_byte(tmp_path / 'output')) == 1
    assert 'File too large' in capsys.readouterr().err


async def test_time_limit_in_a_patched_write_reaches_the_caller_of_main(tmp_path, monkeypatch):
    def expire(_):
        raise TimeoutError('time limit')

    async with cluster_served(1) as (node,):
        with io.TextIOWrapper(io.FileIO(tmp_path / 'output', 'w'), 'utf-8') as stream:
            stream.write = expire
            monkeypatch.setattr(sys, '__stdout__', stream)
            with redirect_stdout(stream), pytest.raises(TimeoutError, match='time limit'):
                await consensual('state', '--node', node.url)


class NegativeDescriptor(io.StringIO):
    def fileno(self):
        return -1


class NoneAsDescriptor(io.StringIO):
    def fileno(self):
        return None


def without_fileno():
    text = io.StringIO()
    return SimpleNamespace(
        encoding='utf-8', write=text.write, flush=text.flush, getvalue=text.getvalue
    )


@pytest.mark.parametrize('names', ['stdout', 'stdout __stdout__'])
@pytest.mark.parametrize(
    'make_stream', [io.StringIO, NegativeDescriptor, NoneAsDescriptor, without_fileno]
)
async def test_state_can_be_captured_by_a_stream_without_a_descriptor(make_stream, names):
    """A host that embeds Python may also replace `sys.__stdout__`."""
    argparse_asks = '__stdout__' in names or sys.version_info >= (3, 14)  # for width or colours
    if make_stream is NoneAsDescriptor and argparse_asks:
        pytest.skip('argparse itself can fail on such a stream')
    output = make_stream()
    async with cluster_served(1) as (node,):
        await node.execute('put', {'key': 'precious', 'value': 1})
        with pytest.MonkeyPatch.context() as patch:
            for name in names.split():
                patch.setattr(sys, name, output)
            assert await consensual('state', '--node', node.url) == 0
    assert 'precious' in output.getvalue()


@pytest.mark.parametrize('settings', [{'encoding': 'utf-16'}, {'newline': '\r\n'}], ids=str)
async def test_unbuffered_output_keeps_its_settings(settings, tmp_path, monkeypatch):
    async def report(name, buffering):
        path = tmp_path / name
        with io.TextIOWrapper(path.open('wb', buffering), 'utf-8') as stream:
            stream.reconfigure(**settings)
            monkeypatch.setattr(sys, '__stdout__', stream)
            with redirect_stdout(stream):
                assert await consensual('state', '--backup', tmp_path / 'backup.db') == 0
            stream.write('end\n')
        return path.read_bytes()

    async with cluster_served(1) as (node,):
        write_backup(tmp_path / 'backup.db', await node.operations.back_up())
    assert await report('unbuffered', 0) == await report('buffered', -1)


async def test_state_passes_through_a_wrapper_around_unbuffered_output(tmp_path):
    class Tee:
        text = ''

        def write(self, text):
            self.text += text
            return stream.write(text)

        def __getattr__(self, name):
            return getattr(stream, name)

    path = tmp_path / 'output'
    async with cluster_served(1) as (node,):
        with (
            io.TextIOWrapper(io.FileIO(path, 'w'), 'utf-8') as stream,
            redirect_stdout(Tee()) as tee,
        ):
            assert await consensual('state', '--node', node.url) == 0
    assert tee.text == path.read_text() != ''


@pytest.mark.parametrize('command', ['kv export', 'state'])
async def test_output_passes_through_a_layer_below_the_text_stream(command, tmp_path):
    class Compressor(io.RawIOBase):  # such a layer may tell the descriptor of its own output
        data = b''

        def writable(self):
            return True

        def write(self, data):
            self.data += bytes(data)
            return len(data)

        def fileno(self):
            return descriptor

    path, layer = tmp_path / 'output', Compressor()
    async with cluster_served(1) as (node,):
        await node.execute('put', {'key': 'precious', 'value': 1})
        with (
            healthy(path) as descriptor,
            io.TextIOWrapper(layer, 'utf-8') as stream,
            redirect_stdout(stream),
        ):
            assert await consensual(*command.split(), '--node', node.url) == 0
    assert (b'precious' in layer.data, path.read_bytes()) == (True, b'')


async def test_backup_needs_no_buffer_of_standard_output(tmp_path):
    path = tmp_path / 'backup.db'
    async with cluster_served(1) as (node,):
        with healthy(path) as descriptor:
            stream = SimpleNamespace(
                encoding='utf-8',
                fileno=lambda: descriptor,
                isatty=lambda: False,
                flush=lambda: None,
            )
            with redirect_stdout(stream):
                assert await consensual('backup', '-', '--node', node.url) == 0
    assert await consensual('storage', 'verify', path) == 0
