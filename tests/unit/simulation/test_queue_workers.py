"""Workers on clients keep the promises of the queue, and the simulation notices if they do not."""

import pytest

from tests.integration.releases.history import ROOT, copy_present, run_with
from tests.unit.simulation.queue_workers import run_seed

pytestmark = pytest.mark.more


@pytest.mark.parametrize('seed', range(3))
def test_no_rule_is_broken(seed):
    broken, deliveries = run_seed(seed)
    assert (broken, deliveries > 0) == (set(), True)


BUGS = {
    'no_job_is_lost': ('self.__offer_again(number, 0)', "self.__remove(number, 'done')"),
    'no_job_is_held_twice': (
        'for number in self.taken.pop(lease, ()):',
        'for number in self.taken.pop(max([lease, *self.taken]), ()):',
    ),
    'no_job_runs_after_its_cancellation': (
        "self.__remove(id, 'cancelled')",
        'return True',
    ),
    'a_key_has_one_job': ('job.attempts += 1', 'job.attempts += 1; self.__free_key(number)'),
}

SEARCH = """
import runpy, sys
run_seed = runpy.run_path(sys.argv[1])['run_seed']
print(any(sys.argv[2] in run_seed(seed)[0] for seed in range(1, 30)))
"""


@pytest.mark.long
@pytest.mark.parametrize('rule', BUGS)
def test_deliberate_bug_breaks_its_rule(rule, tmp_path):
    code = copy_present(tmp_path, ('collections/queue.py', *BUGS[rule]))
    scenario = ROOT / 'tests/unit/simulation/queue_workers.py'
    assert run_with(code, '-c', SEARCH, scenario, rule).strip() == 'True'
