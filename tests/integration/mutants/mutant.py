"""`Mutant`: an error in one line of the library, on purpose.

See `catalogue` for all mutants, and `runner` for running them.
"""

import shutil
from pathlib import Path

from msgspec import Struct

import consensual

PACKAGE = Path(consensual.__file__).parent


class OutdatedMutant(AssertionError):
    """The mutant no longer fits the source: change its `Edit`."""


class Edit(Struct, frozen=True):
    """Change of one line.

    file: the path of the file from `consensual/raft` on.
    before, after: the old text, which must occur in the file once, and the new text. They may
        contain further lines, to make the old text unique. These must be the same in both.
    """

    file: str
    before: str
    after: str

    def applied_to(self, text: str) -> str:
        """Return the changed source. Raises `OutdatedMutant` if the change does not fit."""
        if (found := text.count(self.before)) != 1:
            raise OutdatedMutant(
                f'{self.file} contains the text {found} times, not once: {self.before!r}'
            )
        before, after = self.before.splitlines(), self.after.splitlines()
        if len(before) != len(after) or sum(map(str.__ne__, before, after)) != 1:
            raise OutdatedMutant(f'an edit must change exactly one line: {self.before!r}')
        return text.replace(self.before, self.after)


class Mutant(Struct, frozen=True):
    """Error in the library that breaks a rule.

    rule: the rule and its source. In `survivors`, why the simulator does not kill the mutant.
    seeds: the number of seeds within which the simulator kills it; 0 if it is not tried.
    also: a second change, if two lines ensure the rule.
    killed_by: the file and the name of a test that kills it.
    has_stress: the simulations have the tiny limits and late messages of `soak.stress`. Most
        mutants do not need them, and their seeds in `found_at.toml` are for runs without them.
    breaks: an invariant of `tests.unit.simulation.workshop`. That scenario then runs in place of
        the soak test, and only a violation of this invariant kills the mutant.
    has_clients: the scenario for `breaks` is the soak test with `--clients`.
    has_replicas: it is the soak test with `--replicas`.
    soak: it is the soak test with this option, such as 'lasting'.
    """

    name: str
    edit: Edit
    rule: str
    seeds: int
    also: Edit | None = None
    killed_by: tuple[str, str] = ('', '')
    has_stress: bool = False
    breaks: str = ''
    has_clients: bool = False
    has_replicas: bool = False
    soak: str = ''

    @property
    def scenario(self) -> str:
        """What the simulator runs: 'plain', 'stress', 'workshop', or an option of the soak test."""
        if self.soak:
            return self.soak
        if self.has_replicas:
            return 'replicas'
        if self.has_clients:
            return 'clients'
        return 'workshop' if self.breaks else 'stress' if self.has_stress else 'plain'

    @property
    def edits(self) -> list[Edit]:
        """All changes."""
        return [self.edit, *([self.also] if self.also is not None else [])]

    def break_package(self, package: Path) -> None:
        """Change a copy of the library. Raises `OutdatedMutant`."""
        for edit in self.edits:
            path = package / 'raft' / edit.file
            path.write_text(edit.applied_to(path.read_text('utf-8')), 'utf-8')


def copy_package(folder: Path) -> Path:
    """Copy the library into a folder; return the path of the copy."""
    package = folder / PACKAGE.name
    shutil.copytree(PACKAGE, package)  # with compiled files: Python ignores that of a changed one
    return package
