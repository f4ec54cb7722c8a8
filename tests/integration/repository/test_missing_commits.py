"""A test that needs an earlier release is skipped without its commit, but it fails in CI."""

from pathlib import Path

import pytest

from tests.support.history import check_out

OUTCOMES = pytest.skip.Exception, pytest.fail.Exception
"""The tests catch both. Otherwise a wrong skip would only skip them."""


@pytest.fixture(autouse=True, params=['GIT_DIR', 'PATH'], ids=['no repository', 'no git'])
def without_history(request, monkeypatch, tmp_path):
    monkeypatch.setenv(request.param, str(tmp_path))


def test_missing_commit_skips_the_test(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv('CONSENSUAL_REQUIRE_HISTORY', raising=False)
    with pytest.raises(OUTCOMES, match=r'0\.17') as outcome:
        check_out('0.17', tmp_path)
    assert outcome.type is pytest.skip.Exception


def test_missing_commit_fails_the_test_in_ci(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv('CONSENSUAL_REQUIRE_HISTORY', '1')
    with pytest.raises(OUTCOMES, match=r'0\.17') as outcome:
        check_out('0.17', tmp_path)
    assert outcome.type is pytest.fail.Exception
