"""The commands of a `Cron` against a model. Do not adapt it: a change needs a protocol version."""

from collections import Counter
from random import Random

from consensual import Lease, direct
from consensual.collections import Cron
from consensual.collections.cron import CronEntry, CronRun
from tests.unit.collections.cron.sites import at

NAMES = 'a', 'b'
OWNERS = Lease(1), Lease(2)


class Model:
    """runs: the waiting runs, by id."""

    def __init__(self):
        self.entries = {}
        self.revision = 0
        self.runs = {}
        self.last_id = 0

    def revision_of(self, name):
        return self.entries[name].revision if name in self.entries else 0

    def find_run(self, name):
        return next((job for job, run in self.runs.items() if run.name == name), None)

    def add_run(self, name, due):
        self.last_id += 1
        self.runs[self.last_id] = CronRun(name, due)
        return self.last_id

    def store(self, name, plan, keep, owner, job):
        self.revision += 1
        self.entries[name] = CronEntry(plan, keep, owner, job, self.revision)

    def consensual_swap(self, lease, name, revision, plan, keep, due):
        if revision != self.revision_of(name):
            return False
        if plan is None:
            return self.forget(name)
        if due is None:
            job = self.entries[name].job if name in self.entries else None
        elif self.find_run(name):
            return False
        else:
            job = self.add_run(name, due)
        self.store(name, plan, keep, lease, job)
        return True

    def trigger(self, name):
        entry = self.entries[name]
        job = self.find_run(name) or self.add_run(name, None)
        self.store(name, entry.plan, entry.keep, entry.owner, job)
        return job

    def forget(self, name):
        if self.entries.pop(name, None) is None:
            return False
        self.runs.pop(self.find_run(name), None)
        self.revision += 1
        return True

    def consensual_disown(self, lease):
        for name, entry in self.entries.items():
            if entry.owner == lease:
                self.store(name, entry.plan, entry.keep, None, entry.job)


def draw_command(random, model, step):
    name, lease = random.choice(NAMES), random.choice(OWNERS)
    revision = max(model.revision_of(name) + random.choice([0, 0, 0, 0, -1, 1]), 0)
    plan = None if random.random() < 0.1 else {'step': str(step)}
    due = random.choice([None, at(4, 9, step)])
    commands = 4 * [('consensual_swap', lease, name, revision, plan, 60.0 + step, due)]
    commands += [('forget', name), ('consensual_disown', lease)]
    if name in model.entries:
        commands.append(('trigger', name))
    return random.choice(commands)


def test_any_history_of_commands_has_the_results_and_the_state_of_the_model():
    results = Counter()
    for seed in range(10):
        random, cron, model = Random(seed), Cron(), Model()
        for step in range(60):
            if model.runs and random.random() < 0.2:
                job = random.choice([*model.runs])
                del model.runs[job]
                assert direct(cron.runs.cancel)(job)
            name, *arguments = draw_command(random, model, step)
            result = getattr(model, name)(*arguments)
            results[name, bool(result)] += 1
            assert direct(getattr(cron, name))(*arguments) == result, seed
            runs = {number: job.item for number, job in cron.runs.jobs.items()}
            assert (cron.entries, cron.revision) == (model.entries, model.revision), seed
            assert runs == model.runs, seed
    assert len(results) == 6  # each command, with each kind of result
