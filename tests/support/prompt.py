"""Runs statements with top-level `await`, for the `pycon` blocks of `tests.support.pages`.

Each line of the input is a statement, as a JSON string. Each line of the output is a JSON list:
what the statement printed, and the last line of its traceback, if it raised.
"""

import ast
import asyncio
import faulthandler
import importlib
import inspect
import io
import json
import sys
from contextlib import redirect_stdout
from types import ModuleType
from typing import Any


async def execute(source: str, names: dict[str, Any]) -> str | None:
    """Run a statement; return its exception as a traceback shows it, if it raises one."""
    importlib.invalidate_caches()  # the page may have written a module since the last import
    try:
        code = compile(source, '<page>', 'single', ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        result = eval(code, names)  # noqa: S307 - our own page
        if code.co_flags & inspect.CO_COROUTINE:
            await result
    except Exception as error:  # noqa: BLE001 - the page may show it
        name = f'{type(error).__module__}.{type(error).__qualname__}'.removeprefix('builtins.')
        return f'{name}: {error}\n' if str(error) else f'{name}\n'
    return None


async def serve(timeout: float) -> None:
    """Run statements until the input ends.

    As in a script, other tasks run only while a statement awaits. So a page cannot rely on the
    pauses of a person who types.
    """
    # Annotations of a class are resolved in the module that it names.
    module = sys.modules['__main__'] = ModuleType('__main__')
    names = vars(module)
    names['asyncio'] = asyncio
    while line := sys.stdin.readline():
        faulthandler.dump_traceback_later(timeout, exit=True)
        with redirect_stdout(io.StringIO()) as output:
            error = await execute(json.loads(line), names)
        faulthandler.cancel_dump_traceback_later()
        print(json.dumps([output.getvalue(), error]), file=sys.__stdout__, flush=True)


if __name__ == '__main__':
    # What a thread prints between two statements must not be taken for an answer.
    sys.stdout = sys.stderr
    asyncio.run(serve(timeout=float(sys.argv[1])))
