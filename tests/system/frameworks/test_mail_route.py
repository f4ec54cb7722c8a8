"""`POST /mails` of examples/fastapi_cluster.py, with real FastAPI on simulated nodes."""

import asyncio
from runpy import run_path

import pytest
from httpx2 import ASGITransport, AsyncClient

from consensual.collections import Queue
from consensual.testing import Simulation
from tests.support.pages import ROOT

pytestmark = pytest.mark.more

EXAMPLE = run_path(str(ROOT / 'examples' / 'fastapi_cluster.py'))
APP = EXAMPLE['app']


def post_mail(simulation, node):
    """Return the status with which a node's process answers within 10 s."""
    APP.state.cluster = node.cluster
    browser = AsyncClient(transport=ASGITransport(APP, raise_app_exceptions=False))
    call = node.call(browser.post('http://127.0.0.1/mails?address=ada'))
    simulation.run(10)
    assert call.is_done
    return call.result().status_code


def count_mails(node):
    return len(node.call(node.machine.list_jobs()).result().jobs)


def test_request_in_an_outage_gets_503_and_its_mail_is_not_queued_later():
    with Simulation(Queue[str], seed=1) as simulation:
        node, *others = simulation.start_cluster(3)
        for other in others:
            other.crash()
        simulation.run(5)
        assert post_mail(simulation, node) == 503
        for other in others:
            other.restart()
        simulation.run(10)
        assert count_mails(node) == 0
        assert (post_mail(simulation, node), count_mails(node)) == (200, 1)


def test_request_whose_mail_may_be_queued_later_gets_504():
    with Simulation(Queue[str], seed=1) as simulation:
        nodes = simulation.start_cluster(3)
        leader = simulation.leader
        first, second = (node for node in nodes if node is not leader)
        assert post_mail(simulation, leader) == 200
        first.crash()
        second.crash()
        assert post_mail(simulation, leader) == 504
        first.restart()
        simulation.run(10)
        assert count_mails(leader) == 2


def test_request_for_a_full_queue_gets_503():
    with Simulation(lambda: Queue[str](max_size=1), seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        assert [post_mail(simulation, node) for _ in range(2)] == [200, 503]
        assert count_mails(node) == 1


def test_mail_that_hangs_does_not_stop_the_worker(monkeypatch):
    sent = []

    async def send_mail(address):
        if address == 'silent':
            await asyncio.Event().wait()
        sent.append(address)

    async def run_application():
        async with EXAMPLE['lifespan'](APP):
            for address in 'silent', 'ada':
                await node.machine.put(address)
            await asyncio.Event().wait()

    monkeypatch.setitem(EXAMPLE['add_mail'].__globals__, 'send_mail', send_mail)
    with Simulation(Queue[str], seed=1) as simulation:
        (node,) = simulation.start_cluster(1)
        APP.state.cluster = node.cluster
        node.call(run_application())
        simulation.run(80)
        assert sent == ['ada']
