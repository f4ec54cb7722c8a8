"""A store that is restored from its snapshot after each command equals one that only replays.

Otherwise a snapshot omits some state, and a node that has restarted differs from the others.
"""

import json
from random import Random

import pytest

from consensual import Store
from consensual.raft.commands.handlers import handler_of
from consensual.raft.interfaces import hooks_of
from consensual.raft.schedule.manual import ManualScheduler
from tests.support.marks import seeds

STEPS = 80
QUEUES = 'a', 'b'
ITEMS = 1, None, {'$': ['é']}, 'x' * 3000
RETRY = {'delay': 1.0, 'factor': 1.0, 'max_delay': 9.0, 'spread': 0.0, 'attempts': None}
NOON = '2030-01-01T12:00:00Z'
PLAN = {'cron': '* * * * *', 'timezone': 'UTC', 'next_due': NOON, 'written_at': NOON}
OUTCOMES = {'kind': 'done', 'result': 1}, {'kind': 'returned'}, {'kind': 'hopeless'}


class Replica:
    """A store with its timers and leases, but without a node."""

    def __init__(self):
        self.store = Store()
        hooks = hooks_of(self.store)
        self.clock = ManualScheduler(self.store.processors, hooks)
        hooks.use_schedule(lambda: self.clock.schedule)

    def apply(self, action, arguments):
        """Return the result of a command as JSON types, or the text of its error."""
        if action == 'advance':
            return self.clock.advance(self.clock.time + arguments)
        if action == 'open':
            return self.clock.open_lease(arguments)
        handler = handler_of(self.store.processors[action])
        with self.clock.command() as context:
            options = {'context': context} if handler.takes_context else {}
            decoded = handler.decode(json.dumps(arguments))
            try:
                return json.loads(json.dumps(handler.function(decoded, **options)))
            except Exception as error:  # noqa: BLE001 - both replicas must raise the same
                return repr(error)

    def snapshot(self):
        state = json.loads(json.dumps(self.store.snapshot()))
        return state, self.clock.snapshot(), self.clock.index, self.clock.time

    def restore(self, snapshot):
        state, timers, self.clock.index, self.clock.time = snapshot
        self.store.restore(state)
        self.clock.restore(timers)


def make_commands(random):  # noqa: C901 - one branch for each kind of command
    """Yield commands without end, and receive their results."""

    def on(queue, method, **arguments):
        return f'@queue.{method}', {'queue': queue, 'arguments': arguments}

    def draw_job():
        key, delay = random.choice([None, None, 'k']), random.choice([0, 0, 2])
        return {'item': random.choice(ITEMS), 'key': key, 'delay': delay}

    yield '@quota', {'limit': 10_000, 'is_automatic': False}
    held = []  # each job that was handed out, with its queue and its lease
    while True:
        queue, job = random.choice(QUEUES), random.randrange(1, 12)
        kinds = {'put': 6, 'claim': 5, 'end': 5, 'manage': 3, 'advance': 1, 'cron': 0.5}
        match random.choices(list(kinds), list(kinds.values()))[0]:
            case 'put':
                yield on(queue, 'put?', **draw_job(), keep=random.choice([0, 5]))
            case 'claim':
                lease = yield 'open', random.choice([2.0, 60.0])
                result = yield on(queue, 'consensual_claim?', lease=lease, worker=1, retry=RETRY)
                if isinstance(result, list):
                    held.append((queue, lease, result[0]))
            case 'end' if held:
                queue, lease, (_, job, _, token, _) = held.pop(random.randrange(len(held)))
                if random.random() < 0.5:
                    report = lease, token, random.choice(OUTCOMES)
                    yield on(queue, 'consensual_report', reports=[report], goes_on=False)
                    continue
                finish = dict(queue=queue, lease=lease, id=job, token=token, takes_next=True)  # noqa: C408
                puts = [{'queue': random.choice(QUEUES), 'arguments': draw_job()}]
                commit = {'keys': {'put': {queue: job}}, 'puts': puts, 'finish': finish}
                result = yield '@commit_with_jobs', commit
                if isinstance(result, dict) and 'next' in result:
                    held.append((queue, lease, result['next']))
            case 'manage':
                method = random.choice(['cancel', 'abort', 'retry_failed', 'drop_failed'])
                yield on(queue, method, id=job)
                yield on(queue, random.choice(['delete', 'delete', 'pause', 'resume', 'resume']))
            case 'advance':
                yield 'advance', random.choice([0.3, 3.0])
            case 'cron':
                lease = yield 'open', 60.0
                plan = PLAN | {'host': 'h', 'program': 'p'}
                swap = {'name': 's', 'revision': 0, 'plan': plan, 'keep': 99, 'due': None}
                yield 'cron.consensual_swap', {'lease': lease, **swap}
                yield 'cron.trigger', {'name': 's'}


def find_difference(seed, damage=lambda _: None):
    """Return a command after which the twins differ, or None."""
    replaying, restored = Replica(), Replica()
    commands, result = make_commands(Random(seed)), None
    for step in range(STEPS):
        command = commands.send(result)
        result = replaying.apply(*command)
        if result != restored.apply(*command):
            return command
        snapshot = restored.snapshot()
        if step % 5 == 4 and snapshot != replaying.snapshot():
            return command
        if step % 40 == 20:  # a new store takes much longer than a command
            restored = Replica()
        damage(snapshot[0])
        restored.restore(snapshot)
    return None


@pytest.mark.parametrize('seed', seeds(quick=1, more=3, total=40))
def test_restored_store_equals_one_that_replays(seed):
    assert find_difference(seed) is None


def test_comparison_finds_a_snapshot_that_omits_the_keys_of_jobs():
    def forget_keys(state):
        for queue in state.get('@jobs', {}).get('queues', {}).values():
            queue['consensual_ledger']['keys'] = {}

    assert find_difference(0, forget_keys) is not None
