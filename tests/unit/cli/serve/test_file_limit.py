"""`serve` raises the limit of open files as far as the system allows it."""

import pytest

from consensual.cli.serve.main import MACOS_LIMIT, raise_file_limit

resource = pytest.importorskip('resource')  # missing on Windows


class System:
    """An operating system with these limits of open files.

    highest: it refuses a higher soft limit, even if there is no hard one.
    """

    def __init__(self, soft: int, hard: int, highest: int) -> None:
        self.limits = soft, hard
        self._highest = highest

    def getrlimit(self, _: int) -> tuple[int, int]:
        return self.limits

    def setrlimit(self, _: int, limits: tuple[int, int]) -> None:
        if limits[0] == resource.RLIM_INFINITY or limits[0] > self._highest:
            raise ValueError('current limit exceeds maximum limit')
        self.limits = limits


@pytest.mark.parametrize(
    ('soft', 'hard', 'highest', 'raised'),
    [
        (1024, 524_288, 1 << 20, 524_288),
        (4096, 4096, 1 << 20, 4096),
        (256, resource.RLIM_INFINITY, 1 << 16, MACOS_LIMIT),
        (20_000, resource.RLIM_INFINITY, 1 << 16, 20_000),  # never lower than before
        (256, resource.RLIM_INFINITY, 256, 256),
    ],
)
def test_soft_limit_is_raised(
    monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, highest: int, raised: int
) -> None:
    """By default, macOS has no hard limit, but it does not accept an unlimited soft one."""
    system = System(soft, hard, highest)
    monkeypatch.setattr(resource, 'getrlimit', system.getrlimit)
    monkeypatch.setattr(resource, 'setrlimit', system.setrlimit)
    raise_file_limit()
    assert system.limits == (raised, hard)
