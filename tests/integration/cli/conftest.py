"""These tests share the fixtures of `tests/unit/cli`."""

from tests.unit.cli.conftest import _fail_at_once  # noqa: F401 - pytest finds it here
