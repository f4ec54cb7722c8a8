"""The example at the start of each main class prints what its last comment says."""

import ast
import asyncio
import inspect
from contextlib import ExitStack
from pathlib import Path
from textwrap import dedent

import pytest

from consensual import BlockingClient, BlockingCluster, Client, Cluster, Node, http
from consensual.collections import Barrier, Counter, Dict, Group, Queue, Semaphore
from consensual.testing import Simulation
from consensual.testing.free_ports import free_url

CLIENTS = Client, BlockingClient
COLLECTIONS = Queue, Semaphore, Group, Barrier, Dict
CLASSES = Cluster, BlockingCluster, Node, Simulation, *CLIENTS, *COLLECTIONS


@pytest.mark.more
@pytest.mark.parametrize('documented', CLASSES)
def test_example_prints_what_it_says(
    documented: type,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    example = dedent((documented.__doc__ or '').split('\n\n')[1])
    code = compile(example, documented.__name__, 'exec', ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    url = free_url()
    names: dict[str, object] = {each.__name__: each for each in (*CLASSES, Counter)}
    names.update(url=url, urls=[url], http=http, asyncio=asyncio)
    monkeypatch.chdir(tmp_path)

    with ExitStack() as stack:
        if documented in CLIENTS:
            stack.enter_context(BlockingCluster(url, peers=[url], state=Counter(), data=None))
        result = eval(code, names)  # noqa: S307 - our own docstring
        if inspect.iscoroutine(result):
            asyncio.run(result)

    assert capsys.readouterr().out.strip() == example.rpartition('  # ')[2]
