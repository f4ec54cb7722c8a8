"""A simulated network delivers messages, and has faults on each direction of a link separately."""

from collections import Counter
from typing import Any, cast

import pytest
from yarl import URL

from consensual.raft import MessageKind, Node, ReceiverUnavailable
from consensual.raft.errors import NodeStopped
from consensual.testing.simulation.network import (
    LATENCY,
    Endpoint,
    LinkConditions,
    Network,
    NetworkSender,
)
from consensual.testing.simulation.process import Process
from consensual.testing.simulation.virtual_clock import VirtualClock

KIND = MessageKind.INQUIRE


class Echo:
    """Stands in for a node: records each message, and replies with it or raises `error`."""

    def __init__(self) -> None:
        self.received: list[Any] = []
        self.error: Exception | None = None

    async def receive(self, *, kind: MessageKind, message: Any) -> Any:
        assert kind is KIND
        self.received.append(message)
        if self.error is not None:
            raise self.error
        return {'echo': message}


class EchoNetwork:
    """Network of `Echo` nodes, which records the replies and errors that their messages get.

    replies: each with the time at which it arrived.
    failures: the messages whose senders got `ReceiverUnavailable`, each with the text of the error.
    broken: the nodes that raised an unexpected error, each with the error.
    """

    def __init__(self, names: str, seed: int = 0) -> None:
        self.clock = VirtualClock()
        self.network = Network(self.clock, seed)
        self.echoes = {name: Echo() for name in names}
        self.processes = {name: Process(self.clock, name) for name in names}
        self.replies: list[tuple[Any, float]] = []
        self.failures: list[tuple[Any, str]] = []
        self.broken: list[tuple[str, BaseException]] = []
        self.network.on_failure = lambda *failure: self.broken.append(failure)
        for name in names:
            self.connect(name)

    def connect(self, name: str) -> None:
        node = cast(Node, self.echoes[name])
        self.network.connect(Endpoint(name, node, self.processes[name]))

    def send(self, source: str, target: str, message: Any) -> None:
        sender = NetworkSender(self.network, source, self.processes[source])
        url = URL(f'simulation://{target}')
        sender.urls = [url]

        async def send() -> None:
            try:
                reply = await sender.send(kind=KIND, message=message, url=url)
            except ReceiverUnavailable as error:
                self.failures.append((message, str(error)))
            else:
                self.replies.append((reply, self.clock.now))

        self.processes[source].create_task(send())

    def crash(self, name: str) -> None:
        self.network.disconnect(name)
        self.processes[name].kill()

    def delivers(self, source: str, target: str) -> bool:
        """Send a message, and return whether it arrives within a second."""
        message = f'{source}{target} at {self.clock.now}'
        self.send(source, target, message)
        self.clock.run(1.0)
        return message in self.echoes[target].received


def test_reply_arrives_within_twice_the_latency() -> None:
    net = EchoNetwork('ab')
    net.send('a', 'b', {'number': 1})
    net.clock.run(1.0)
    ((reply, at),) = net.replies
    assert reply == {'echo': {'number': 1}}
    assert 0 < at <= 2 * LATENCY
    assert (net.network.carried, net.network.lost) == (1, 0)


def test_receiver_gets_a_copy_of_the_message() -> None:
    """Later changes of the message by its sender do not reach the receiver."""
    net, message = EchoNetwork('ab'), {'items': [1]}
    net.send('a', 'b', message)
    net.clock.run(0.0)  # the message is sent, and has not arrived yet
    message['items'].append(2)
    net.clock.run(1.0)
    assert net.echoes['b'].received == [{'items': [1]}]
    assert net.replies[0][0]['echo'] is not net.echoes['b'].received[0]


def test_sender_refuses_urls_that_its_node_does_not_know() -> None:
    net = EchoNetwork('ab')
    sender = NetworkSender(net.network, 'a', net.processes['a'])
    call = sender.send(kind=KIND, message=1, url=URL('simulation://b'))
    with pytest.raises(ReceiverUnavailable, match='is not a peer that a knows'):
        call.send(None)  # runs the coroutine


# cuts


def test_partition_cuts_both_directions_until_it_is_mended() -> None:
    net = EchoNetwork('abcd')
    links = net.network.partition(['ab', 'cd'])
    assert sorted(links) == [(x, y) for x, y in pairs('abcd') if (x in 'ab') != (y in 'ab')]
    assert {pair for pair in pairs('abcd') if net.delivers(*pair)} == {*pairs('ab'), *pairs('cd')}
    net.network.mend(links)
    assert all(net.delivers(*pair) for pair in pairs('abcd'))


def test_node_in_two_groups_or_in_none_keeps_all_its_links() -> None:
    net = EchoNetwork('abcd')
    net.network.partition(['ab', 'bc'])
    silent = {pair for pair in pairs('abcd') if not net.delivers(*pair)}
    assert silent == {('a', 'c'), ('c', 'a')}


def test_cut_in_one_direction_keeps_the_other_direction() -> None:
    """The cut link from b to a loses the requests of b, and the replies to requests of a."""
    net = EchoNetwork('ab')
    net.network.cut([('b', 'a')])
    assert net.delivers('a', 'b')
    assert not net.delivers('b', 'a')
    assert (net.replies, net.failures) == ([], [])
    net.network.mend([('b', 'a')])
    assert net.delivers('b', 'a')
    assert len(net.replies) == 1


def test_sender_gets_an_error_only_if_the_cut_is_refusing() -> None:
    net = EchoNetwork('abc')
    net.network.cut([('a', 'b'), ('c', 'a')], is_refusing=True)
    net.network.cut([('b', 'c')])
    for source, target in 'ab', 'ac', 'bc':
        net.send(source, target, source + target)
    net.clock.run(1000.0)
    assert sorted(net.failures) == [
        ('ab', 'the link from a to b is cut'),
        ('ac', 'the link from c to a is cut'),
    ]
    assert (net.replies, net.network.lost) == ([], 3)


def test_message_in_flight_is_lost_when_its_link_is_cut() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(delay=1.0))
    net.send('a', 'b', 1)
    net.clock.run(0.001)
    net.network.cut([('a', 'b')])
    net.clock.run(5.0)
    assert (net.echoes['b'].received, net.network.lost) == ([], 1)


def test_message_sent_over_a_cut_link_is_lost_even_if_the_link_is_mended() -> None:
    net = EchoNetwork('ab')
    links = net.network.partition(['a', 'b'])
    net.send('a', 'b', 1)
    net.clock.run(0.0)
    net.network.mend(links)
    net.clock.run(5.0)
    assert (net.echoes['b'].received, net.network.lost) == ([], 1)


def test_heal_ends_all_faults_of_the_network() -> None:
    net = EchoNetwork('ab')
    net.network.partition(['a', 'b'])
    net.network.disturb(LinkConditions(drop=1.0))
    net.network.disturb(LinkConditions(drop=1.0), 'a', 'b')
    net.network.heal()
    assert net.delivers('a', 'b')
    assert len(net.replies) == 1


# random faults


def test_some_requests_and_some_replies_are_dropped() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(drop=0.3))
    for number in range(200):
        net.send('a', 'b', number)
    net.clock.run(10.0)
    received, replied = len(net.echoes['b'].received), len(net.replies)
    assert 110 < received < 170
    assert 70 < replied < received
    assert net.network.lost == 200 - replied
    assert net.failures == []


def test_duplicated_request_gets_one_reply() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(duplicate=0.5))
    for number in range(100):
        net.send('a', 'b', number)
    net.clock.run(10.0)
    times = Counter(net.echoes['b'].received)
    assert {*times.values()} == {1, 2}
    assert len(times) == len(net.replies) == 100


def test_delays_change_the_order_of_messages() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(delay=1.0))
    for number in range(50):
        net.send('a', 'b', number)
        net.clock.run(0.001)
    net.clock.run(10.0)
    received = net.echoes['b'].received
    assert received != sorted(received) == [*range(50)]
    assert max(at for _, at in net.replies) <= 0.05 + 2 * (1.0 + LATENCY)


def test_link_can_have_its_own_conditions() -> None:
    net = EchoNetwork('abc')
    net.network.disturb(LinkConditions(drop=1.0), 'a', 'b')
    assert {pair for pair in pairs('abc') if not net.delivers(*pair)} == {('a', 'b')}
    net.network.disturb(LinkConditions(drop=1.0))
    net.network.disturb(LinkConditions(), 'a', 'b')
    assert {pair for pair in pairs('abc') if net.delivers(*pair)} == {('a', 'b')}


def test_traffic_on_one_link_does_not_change_the_faults_of_another() -> None:
    """Each link has its own random numbers, so that runs with similar traffic stay similar."""

    def received_by_b(extra: int) -> list[Any]:
        net = EchoNetwork('abc', seed=5)
        net.network.disturb(LinkConditions(drop=0.5))
        for number in range(20):
            for _ in range(extra):
                net.send('a', 'c', 'extra')
            net.send('a', 'b', number)
            net.clock.run(1.0)
        return net.echoes['b'].received

    assert received_by_b(0) == received_by_b(3)
    assert 0 < len(received_by_b(0)) < 20


@pytest.mark.parametrize('seed', range(3))
def test_seed_determines_the_random_faults(seed: int) -> None:
    def replies(seed: int) -> list[tuple[Any, float]]:
        net = EchoNetwork('ab', seed)
        net.network.disturb(LinkConditions(drop=0.2, duplicate=0.2, delay=0.1))
        for number in range(20):
            net.send('a', 'b', number)
        net.clock.run(10.0)
        return net.replies

    assert replies(seed) == replies(seed)
    assert replies(seed) != replies(seed + 1)


# slow links


def test_messages_need_as_long_as_the_bandwidth_allows() -> None:
    """The replies contain the messages, and come back on a link without a limit."""
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(bandwidth=100_000), 'a', 'b')
    for _ in range(3):
        net.send('a', 'b', 'x' * 50_000)
    net.clock.run(10.0)
    arrived = [at for _, at in net.replies]
    assert arrived == pytest.approx([0.5, 1.0, 1.5], abs=0.01)


def test_small_message_overtakes_a_large_one_on_a_slow_link() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(bandwidth=100_000))
    net.send('a', 'b', 'x' * 500_000)
    net.clock.run(1.0)
    net.send('a', 'b', 'small')
    net.clock.run(1.0)
    assert net.echoes['b'].received == ['small']


def test_messages_that_wait_are_sent_at_once_when_the_network_heals() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(bandwidth=1000))
    for number in range(10):
        net.send('a', 'b', [number, 'x' * 1000])
    net.clock.run(1.5)
    net.network.heal()
    net.clock.run(1.0)
    assert len(net.echoes['b'].received) == 10


# crashed, paused and stopped nodes


def test_request_to_a_crashed_node_fails() -> None:
    net = EchoNetwork('ab')
    net.crash('b')
    net.send('a', 'b', 1)
    net.clock.run(1.0)
    assert net.failures == [(1, 'b is not running')]
    assert net.network.endpoint('b') is None


def test_restarted_node_receives_messages_sent_before_its_crash() -> None:
    net = EchoNetwork('ab')
    net.network.disturb(LinkConditions(delay=1.0))
    net.send('a', 'b', 1)
    net.clock.run(0.0)
    net.crash('b')
    net.processes['b'] = Process(net.clock)
    net.connect('b')
    net.clock.run(5.0)
    assert [reply for reply, _ in net.replies] == [{'echo': 1}]


def test_node_that_crashes_before_it_replies_sends_no_reply() -> None:
    net = EchoNetwork('ab')
    net.send('a', 'b', 1)
    net.clock.run_until(lambda: net.network.carried == 1, limit=1.0)
    net.crash('b')
    net.clock.run(5.0)
    assert (net.replies, net.failures, net.broken) == ([], [], [])


def test_message_arrives_although_its_sender_has_crashed() -> None:
    net = EchoNetwork('ab')
    net.send('a', 'b', 1)
    net.clock.run(0.0)
    net.crash('a')
    net.clock.run(5.0)
    assert (net.echoes['b'].received, net.replies) == ([1], [])


def test_crashed_node_cannot_send() -> None:
    net = EchoNetwork('ab')
    net.crash('a')
    sender = NetworkSender(net.network, 'a', net.processes['a'])
    url = URL('simulation://b')
    sender.urls = [url]
    with pytest.raises(ReceiverUnavailable, match='a has crashed'):
        sender.send(kind=KIND, message=1, url=url).send(None)  # runs the coroutine
    net.clock.run(5.0)
    assert net.echoes['b'].received == []


def test_paused_node_replies_after_it_resumes() -> None:
    net = EchoNetwork('ab')
    net.processes['b'].pause()
    net.send('a', 'b', 1)
    net.clock.run(5.0)
    assert (net.echoes['b'].received, net.replies) == ([], [])
    net.processes['b'].resume()
    net.clock.run(1.0)
    assert net.echoes['b'].received == [1]
    assert len(net.replies) == 1


def test_stopped_node_is_unavailable_and_a_failing_one_is_reported() -> None:
    net = EchoNetwork('ab')
    net.echoes['b'].error = NodeStopped('start() it first')
    net.send('a', 'b', 1)
    net.clock.run(1.0)
    assert net.failures == [(1, 'b is stopped: start() it first')]
    assert net.broken == []
    net.echoes['b'].error = KeyError('a bug')
    net.send('a', 'b', 2)
    net.clock.run(1.0)
    assert net.failures[1:] == [(2, "b failed: KeyError('a bug')")]
    assert net.broken == [('b', net.echoes['b'].error)]


def pairs(names: str) -> list[tuple[str, str]]:
    return [(x, y) for x in names for y in names if x != y]
