"""CI rolls out the edits that need a named rule, and a seeded sample of the others."""

from random import Random

import pytest

from tests.integration.edits.matrix import ROWS, promised_cells
from tests.integration.edits.rollout import roll_out

PROMISED = [row for row in ROWS if promised_cells(*row)]
IN_CI = {
    ('add an int', 'model'),
    ('add an enum value', 'model'),
    ('add a nested field', 'dataclass'),
    ('add an infinite float', 'parameter'),
    ('widen a default of None', 'parameter'),
    ('declare an extra field', 'model'),
    ('make a hook stricter', 'dataclass'),
    ('keep a hook that counts down', 'dataclass'),
    *Random(1).sample(PROMISED, 6),
}
REFUSED = {row for row in ROWS if row[0] in ('widen a date', 'tighten a constraint')}


@pytest.mark.parametrize(
    ('edit', 'kind'),
    [row if row in IN_CI else pytest.param(*row, marks=pytest.mark.long) for row in PROMISED],
)
def test_safe_edit_keeps_the_nodes_equal_and_all_values(edit, kind):
    expected = 'refused' if (edit, kind) in REFUSED else 'agreed'
    assert roll_out(edit, kind, promised_cells(edit, kind)) == expected
