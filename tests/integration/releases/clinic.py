"""A clinic for `serve` processes. `StrictClinic` rejects the short names that `Clinic` accepts."""

from dataclasses import dataclass, field
from datetime import datetime

from consensual import command, context, query
from tests.support.zones import winter_morning


def make_version(shortest_name):
    @dataclass
    class Patient:
        id: int
        name: str

        def __post_init__(self):
            if len(self.name) < shortest_name:
                raise ValueError('the name is too short')

    @dataclass
    class Clinic:
        patients: list[Patient] = field(default_factory=list)
        visits: dict[int, datetime] = field(default_factory=dict)
        reminded: list[int] = field(default_factory=list)

        @command
        def admit(self, patient: Patient) -> None:
            self.patients.append(patient)

        @command
        def book(self, number: int) -> datetime:
            at = winter_morning()
            context().call_later(2, self.remind, number, self.patients[0], at)
            self.visits[number] = at
            return at

        @command
        def remind(self, number: int, patient: Patient, at: datetime) -> None:  # noqa: ARG002
            self.reminded.append(number)

        @query
        def read(self) -> tuple[list[int], list[int]]:
            return [*self.visits], sorted(self.reminded)

        @query
        def first_visit(self) -> str:
            return self.visits[0].isoformat()

    return Clinic, Patient


Clinic, Patient = make_version(1)
StrictClinic, _ = make_version(3)
