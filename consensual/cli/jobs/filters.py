"""`--match` and `--older-than`: they select jobs in this process, so they cannot stall a node."""

import glob
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

Job = dict[str, Any]
"""A `ListedJob` as JSON, with `age` and `due_in` (in seconds) instead of timestamps.

`RemoteQueue.add_holders` adds `process` and `taken_for`."""

_MISSING = object()


@dataclass(frozen=True)
class Match:
    """One argument of --match. It compares a whole field, so that `acme` is not `acme-eu`.

    field: such as 'item.tenant'.
    pattern: the value, for `fnmatchcase`.
    """

    field: str
    pattern: str

    @classmethod
    def parse(cls, text: str) -> 'Match':
        r"""Read FIELD=VALUE, where `*` is any text and `\*` an asterisk. Raises `ValueError`."""
        field, equals, value = text.partition('=')
        if not equals or not re.fullmatch(r'key|error|item(\.[^.]+)*', field):
            raise ValueError(
                f'invalid filter {text!r}: use item.FIELD=VALUE, item=VALUE, key=VALUE or '
                'error=VALUE'
            )
        if not value:  # probably an unset variable of the shell
            raise ValueError(f'invalid filter {text!r}: add a value after the equals sign')
        literals = [part.replace(r'\*', '*') for part in re.split(r'(?<!\\)\*', value)]
        return cls(field, '*'.join(map(glob.escape, literals)))

    def find_value(self, job: Job) -> object:
        """Return the job's value of the field, or `_MISSING`. A number selects from a list."""
        value: object = job
        for name in self.field.split('.'):
            if isinstance(value, list):
                value = {str(index): each for index, each in enumerate(value)}
            if not isinstance(value, dict):
                return _MISSING
            value = value.get(name, _MISSING)
        return value

    def accepts(self, value: object) -> bool:
        """Return whether a value matches. Null never does; a number is compared as JSON text."""
        if value is _MISSING or value is None:
            return False
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        return fnmatchcase(text, self.pattern)


class JobFilter:
    """Selects the jobs that pass all conditions.

    examined: the number of jobs that `select` has seen.
    """

    def __init__(self, matches: Sequence[Match] = (), older_than: float | None = None) -> None:
        self.examined = 0
        self._matches = matches
        self._older_than = older_than
        self._found_fields = set[str]()
        self._met_matches = set[Match]()  # those that at least one job has passed

    @property
    def has_conditions(self) -> bool:
        """Whether the filter can reject a job."""
        return bool(self._matches) or self._older_than is not None

    def select(self, jobs: list[Job]) -> list[Job]:
        """Return the jobs that pass."""
        self.examined += len(jobs)
        return [job for job in jobs if self._accepts(job)]

    def find_unknown_fields(self) -> list[str]:
        """Return the fields that none of the examined jobs has, which are probably misspelt."""
        if not self.examined:
            return []
        return [match.field for match in self._matches if match.field not in self._found_fields]

    def find_unmatched_fields(self) -> list[str]:
        """Return the fields that some examined jobs have, but never with the wanted value."""
        unmet = [match for match in self._matches if match not in self._met_matches]
        return [match.field for match in unmet if match.field in self._found_fields]

    def _accepts(self, job: Job) -> bool:
        is_accepted = self._is_old_enough(job)
        for match in self._matches:  # no early exit, so that each field is looked up
            value = match.find_value(job)
            if value is not _MISSING:
                self._found_fields.add(match.field)
            if match.accepts(value):
                self._met_matches.add(match)
            else:
                is_accepted = False
        return is_accepted

    def _is_old_enough(self, job: Job) -> bool:
        if self._older_than is None:
            return True
        return job['age'] is not None and job['age'] > self._older_than
