"""Each example keeps its promise through ordinary mishaps, and each trial can fail."""

import pytest

from tests.integration.examples.mishaps import MISHAPS, list_mishaps
from tests.integration.examples.search import search
from tests.integration.examples.sources import Edition, path_of
from tests.integration.examples.trial import Bug, Trial
from tests.integration.examples.trials import list_trials
from tests.support.pages import ROOT

TRIALS = list_trials()
PAIRS = [(kind, mishap) for kind in TRIALS for mishap in list_mishaps(kind)]
BUGS = [
    pytest.param(kind, bug, id=f'{kind.__name__}-{bug.mishap}')
    for kind in TRIALS
    for bug in kind.bugs
]


@pytest.mark.parametrize(('kind', 'mishap'), PAIRS)
def test_example_keeps_its_promise(kind: type[Trial], mishap: str) -> None:
    assert [f'{run.moment}: {run.breach}' for run in search(kind, mishap) if run.breach] == []


@pytest.mark.long
@pytest.mark.parametrize('seed', [1, 2])
@pytest.mark.parametrize(('kind', 'mishap'), PAIRS)
def test_example_keeps_its_promise_at_every_await(
    kind: type[Trial], mishap: str, seed: int
) -> None:
    runs = search(kind, mishap, seed=seed, is_thorough=True)
    assert [f'{run.moment}: {run.breach}' for run in runs if run.breach] == []


@pytest.mark.parametrize(('kind', 'bug'), BUGS)
def test_mishap_reveals_a_deliberate_bug(kind: type[Trial], bug: Bug) -> None:
    """The bug does no harm without the mishap, or `search` would raise."""
    runs = search(kind, bug.mishap, Edition(old=bug.old, new=bug.new), is_thorough=True)
    assert any(run.breach for run in runs)


@pytest.mark.parametrize('kind', TRIALS)
def test_trial_excepts_only_mishaps_that_its_example_warns_of(kind: type[Trial]) -> None:
    text = ' '.join((ROOT / path_of(source)).read_text('utf-8') for source in kind.sources)
    words = ' '.join(word for word in text.split() if word != '#')
    assert kind.limits.keys() <= MISHAPS.keys()
    assert [warning for warning in kind.limits.values() if warning not in words] == []
