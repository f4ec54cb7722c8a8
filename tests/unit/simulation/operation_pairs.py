"""Runs two operations back to back or together, and compares that with a pause between them.

The cluster has the voters a (the leader), b and c, and the replica r. The nodes x and y are empty.
The nodes j and k start with a list of peers, and join as a voter and as a replica.

`b:drop c` means that b calls `detach_nodes([c])`. `A ; B` starts B when A returns, and is compared
with A, a pause, B. `A | B` starts both together, and is compared with both orders.
"""

import re
from collections.abc import Iterator
from functools import cache
from itertools import product
from typing import NamedTuple
from unittest.mock import patch

from consensual import ConsensualError
from consensual.collections import Counter
from consensual.testing import Simulation
from consensual.testing.simulation import network
from consensual.testing.simulation.names import url_of

LINKS = {'instant': (0.0, 0.0), 'lan': (0.004, 0.005)}
"""The longest latency and the longest write, in seconds."""

OPERATIONS = (
    *('a:solo', 'x:solo', 'a:write', 'c:write', 'x:write'),
    *('a:attach x', 'b:attach x', 'b:attach y', 'b:replica y'),
    *('a:drop c', 'b:drop c', 'b:drop a', 'c:drop b', 'a:drop x', 'a:drop j', 'a:drop r'),
    *('a:leave', 'c:leave', 'x:leave', 'j:leave', 'c:detach', 'c:reset', 'a:attach c'),
    *('a:promote r', 'r:promote r', 'a:promote k', 'a:demote a', 'b:demote c'),
    *('a:transfer', 'c:transfer c', 'b:transfer b', 'a:transfer j'),
    *('c:snapshot', 'a:agree', 'b:backup', 'a:verify', 'b:upgrade'),
    *('a:stop', 'c:stop', 'r:stop', 'a:restart', 'c:restart', 'j:join', 'k:join'),
)

PARTNERS = {
    **dict.fromkeys(['x:write', 'a:drop x', 'x:leave'], 'attach x|x:solo'),
    **dict.fromkeys(['a:drop j', 'j:leave', 'a:transfer j'], 'j:join'),
    **dict.fromkeys(['c:reset', 'a:attach c', 'c:detach'], 'drop c|c:leave'),
    'a:promote k': 'k:join',
    'x:solo': 'x',
    'a:solo': '^a:',
}
"""Operations that make sense only beside one that matches this pattern."""

KEEPS_MEMBERS = 'write|transfer|snapshot|agree|backup|verify|upgrade|stop|restart'


class Pair(NamedTuple):
    """Two operations. The mode is ';', '|' or 'pause'."""

    link: str
    first: str
    mode: str
    second: str

    def __str__(self) -> str:
        return ' '.join(self)


class Outcome(NamedTuple):
    """The errors of the calls, and the voters and replicas that each member knows afterwards."""

    errors: list[ConsensualError]
    members: dict[str, str]


class Tally:
    """A state machine that is cheaper to simulate than a replicated object."""

    def __init__(self):
        self.processors = {'add': self.add}
        self.value = 0

    def add(self, _parameters):
        self.value += 1

    def snapshot(self):
        return self.value

    def restore(self, value):
        self.value = value

    def reset(self):
        self.value = 0


def all_pairs() -> Iterator[Pair]:
    """Yield the pairs that keep a majority, and do not stop a node during its own call."""
    for link, first, second in product(LINKS, OPERATIONS, OPERATIONS):
        makes_sense = all(
            re.search(PARTNERS.get(one, ''), other)
            for one, other in ((first, second), (second, first))
        )
        if not makes_sense or {first, second} == {'a:stop', 'c:stop'} or first == 'j:leave':
            continue
        yield Pair(link, first, ';', second)
        is_cut_off = first[0] == second[0] and re.search('stop|restart|solo', first + second)
        if OPERATIONS.index(first) <= OPERATIONS.index(second) and not is_cut_off:
            yield Pair(link, first, '|', second)


def find_difference(pair: Pair) -> str:
    """Return how the pair ends worse than every order with a pause; '' if it does not.

    If a call fails in one of those orders too, its error may have another class.
    """
    outcome = run(pair)
    is_agreed = len({*outcome.members.values()}) == 1
    if not outcome.errors and is_agreed and re.search(KEEPS_MEMBERS, str(pair)):
        return ''  # there was at most one change, and it is complete
    # With a pause, the link makes no difference. So all pairs share these runs.
    orders = [run(Pair('instant', pair.first, 'pause', pair.second))]
    if pair.mode == '|':
        orders.append(run(Pair('instant', pair.second, 'pause', pair.first)))
    if all(len(outcome.errors) > len(order.errors) for order in orders):
        return ', '.join(map(repr, outcome.errors))
    if all(outcome.members != order.members for order in orders):
        return f'the members are {outcome.members}'
    return ''


@cache
def run(pair: Pair) -> Outcome:
    """Run the pair on a new cluster."""
    latency, write_time = LINKS[pair.link]
    names = re.findall(r'\b\w\b', f'{pair.first} {pair.second}')
    machine = Counter if {*names} & {*'jk'} else Tally  # only an object has `ready()`
    with (
        patch.object(network, 'LATENCY', latency),
        Simulation(machine, write_time=write_time, is_watched=False, is_traced=False) as simulation,
    ):
        leader, *_ = simulation.start_cluster([*'abc'])
        for name in 'rxy':
            if name in names:
                simulation.add(name)
        if 'r' in names:
            assert leader.attach_nodes('r', voter=False).result() is None
        assert _start(simulation, 'a:write').result() == []
        simulation.run(0.13)
        errors = _run_operations(simulation, pair)
        return Outcome(errors, _settled_members(simulation))


def _run_operations(simulation, pair):
    first, second = pair.first, pair.second
    if pair.mode == '|':
        calls = _start(simulation, first), _start(simulation, second)
        return [error for call in calls for error in call.result()]
    if pair.mode == ';' and first[0] == second[0]:  # in one task, as a program would
        return _start(simulation, first, second).result()
    errors = _start(simulation, first).result()
    if pair.mode == 'pause':
        simulation.run(0.6)
    return errors + _start(simulation, second).result()


def _start(simulation, *operations):
    """Perform operations of one node in turn. The result of the call is a list of their errors."""
    name = operations[0][0]
    if name not in simulation.names:
        is_voter = name == 'j'
        simulation.add(name, peers=[*'abc', name] if is_voter else [*'abc'], voter=is_voter)

    async def perform_all():
        errors = []
        for operation in operations:
            try:
                await _perform(simulation[name], *operation[2:].split())
            except ConsensualError as error:
                errors.append(error.with_traceback(None))
        return errors

    return simulation[name].spawn(' '.join(operations), perform_all())


def _perform(simulated, verb, *names):
    node, urls = simulated.node, [*map(url_of, names)]
    operations = node.operations

    async def restart():
        await node.stop()
        await node.start()

    return {
        'solo': operations.solo,
        'write': lambda: node.execute('add', {}),
        'attach': lambda: operations.attach_nodes(urls),
        'replica': lambda: operations.attach_nodes(urls, voter=False),
        'drop': lambda: operations.detach_nodes(urls),
        'leave': operations.leave,
        'detach': operations.detach,
        'reset': operations.reset,
        'promote': lambda: operations.promote(urls),
        'demote': lambda: operations.demote(urls),
        'transfer': lambda: operations.transfer_leadership(*urls),
        'snapshot': operations.take_snapshot,
        'agree': operations.take_agreed_snapshot,
        'backup': operations.back_up,
        'verify': operations.verify,
        'upgrade': operations.upgrade,
        'stop': node.stop,
        'restart': restart,
        'join': lambda: simulated.cluster.ready(),  # noqa: PLW0108 - only an object has `cluster`
    }[verb]()


def _settled_members(simulation):
    for _ in range(20):
        simulation.run(0.15)
        statuses = {node.name: node.status for node in simulation if node.status.voters}
        members = {
            name: '+'.join(
                ''.join(sorted(url.host for url in urls))
                for urls in (status.voters, status.replicas)
            )
            for name, status in statuses.items()
        }
        is_calm = all(status.stable and status.leader for status in statuses.values())
        if is_calm and len({*members.values()}) == 1:
            break
    return members
