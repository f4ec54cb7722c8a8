"""`abort` and `PostponeJob` keep their promises under faults, and the simulation can tell."""

import pytest

from tests.support.history import ROOT, copy_present, run_with
from tests.unit.simulation.aborted_jobs import run_seed

pytestmark = pytest.mark.more


@pytest.mark.parametrize('seed', range(3))
def test_no_rule_is_broken(seed):
    broken, events = run_seed(seed)
    assert broken == set()
    assert events['aborts while taken'] > 0
    assert events['later'] > 0


LIFECYCLE = 'collections/queue/steps/lifecycle.py'
SLOTS = 'collections/queue/worker/slots.py'

BUGS = {
    'no_marked_job_is_delivered_again': (
        LIFECYCLE,
        'if number in queue.consensual_aborted:\n        remove(',
        "if number in queue.consensual_aborted and outcome.error == 'aborted':\n        remove(",
    ),
    'no_other_job_is_lost': (
        LIFECYCLE,
        'queue.consensual_aborted += (number,)',
        'queue.consensual_aborted += tuple(n for held in queue.taken.values() for n in held)',
    ),
    'no_request_with_a_key_is_dropped': (
        LIFECYCLE,
        ' and _find_holder(queue, key) not in queue.consensual_aborted',
        '',
    ),
    'a_key_has_one_job_that_is_not_aborted': (
        LIFECYCLE,
        'if not was_aborted or _find_holder(queue, notes.key) == number:',
        'if True:',
    ),
    'the_quota_returns_to_0': (
        LIFECYCLE,
        'queue.consensual_postponed += 1',
        'queue.consensual_size += len(outcome.error)',
    ),
    'nothing_is_left_over': (LIFECYCLE, 'if was_aborted:', 'if False:'),
    'every_job_ends': (
        LIFECYCLE,
        'offer_again(queue, number, _find_retry_delay(queue, number, outcome))',
        'pass',
    ),
    'aborted_handler_is_stopped': (SLOTS, 'self._worker.aborts.is_busy.set()', 'pass'),
    'wait_outlasts_the_handler': (
        'collections/queue/__init__.py',
        'return None if id in self.jobs else',
        'return None if id in self.jobs and id not in self.consensual_aborted else',
    ),
    'workers_go_on': (SLOTS, 'self._runner.abort(job)', 'raise RuntimeError'),
}

SEARCH = """
import logging, runpy, sys
logging.disable()
run_seed = runpy.run_path(sys.argv[1])['run_seed']
print(any(it.startswith(sys.argv[2]) for seed in range(1, 30) for it in run_seed(seed)[0]))
"""


@pytest.mark.parametrize('rule', BUGS)
def test_deliberate_bug_fits_the_source(rule):
    name, old, _ = BUGS[rule]
    assert (ROOT / 'consensual' / name).read_text(encoding='utf-8').count(old) == 1


@pytest.mark.long
@pytest.mark.parametrize('rule', BUGS)
def test_deliberate_bug_breaks_its_rule(rule, tmp_path):
    code = copy_present(tmp_path, BUGS[rule])
    scenario = ROOT / 'tests/unit/simulation/aborted_jobs.py'
    assert run_with(code, '-c', SEARCH, scenario, rule).strip() == 'True'
