"""While an earlier protocol version is active, all texts are those of its releases."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import Phase, given, seed, settings

from tests.integration.objects import transcripts
from tests.integration.objects.drawn_cases import AWKWARD, LEAVES, ROOT, cases_of, drawing
from tests.support.history import package_of

pytestmark = pytest.mark.long


def transcribe(cases: list[Any], code: Path, folder: Path) -> Any:
    (file := folder / 'cases.json').write_text(json.dumps(cases))
    done = subprocess.run(
        [sys.executable, '-m', transcripts.__name__, file],
        cwd=code,  # so it comes first in `sys.path`
        env=os.environ | {'PYTHONPATH': str(ROOT), 'PYTHONHASHSEED': '1'},
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_texts_and_schemas_are_those_of_release_3(tmp_path: Path) -> None:
    release = package_of('0.6')
    cases: list[Any] = [
        [annotation.format(name), [value.format(each)], [], protocol]
        for name, values in AWKWARD.items()
        for each in values
        for annotation, value, protocol in [
            *(('{}', '{}', protocol) for protocol in (1, 2, 3)),
            ('tuple[{}, Path]', '({}, Path())', 3),
        ]
    ]

    @seed(4)
    @settings(drawing, phases=[Phase.generate], max_examples=200)
    @given(cases_of(2, LEAVES, AWKWARD))
    def draw(case: Any) -> None:
        cases.append([case[0].annotation, case[1], [], min(len(cases) % 4 + 1, 3)])

    draw()
    own = transcribe(cases, ROOT, tmp_path)
    for case, transcript in zip(cases, own, strict=True):
        case[2] = transcript['entries']
    differences = []
    for case, new, old in zip(cases, own, transcribe(cases, release, tmp_path), strict=True):
        for position, entry in enumerate(old['entries']):
            # More is accepted now, and without an active version each caller has its own spelling,
            # such as 1 or 1.0. Both releases must read such an entry alike: see 'arguments'.
            is_accepted = new['entries'][position] != transcripts.REFUSED
            if is_accepted and (entry == transcripts.REFUSED or case[3] == 1):
                new['entries'][position] = entry
        for each in new, old:  # the order of a set in an entry was that of the process
            if 'set' in case[0].lower():
                each['entries'] = [*map(sorted, each['entries'])]
        differences += [
            f'{case}: {key} {new[key]!s:.300} != {old[key]!s:.300}'
            for key in new
            if new[key] != old[key]
        ]
    assert not differences, '\n'.join(differences)


def test_texts_and_schemas_are_those_of_release_4(tmp_path: Path) -> None:
    release = package_of('0.7')
    leaves = AWKWARD | {'IPv6Address': ["IPv6Address('::ffff:127.0.0.1')"]}
    cases: list[Any] = [[name, [each], [], 4] for name, values in leaves.items() for each in values]

    @seed(4)
    @settings(drawing, phases=[Phase.generate], max_examples=100)
    @given(cases_of(2, LEAVES, AWKWARD))
    def draw(case: Any) -> None:
        cases.append([case[0].annotation, case[1], [], 4])

    draw()
    own = transcribe(cases, ROOT, tmp_path)
    for case, new, old in zip(cases, own, transcribe(cases, release, tmp_path), strict=True):
        if 'Validated' in case[0]:  # a typed caller now flags a Pydantic dataclass
            for each in new, old:
                each['entries'] = [entry.replace('"$exact":true,', '') for entry in each['entries']]
        assert new == old, case
