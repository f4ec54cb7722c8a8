"""A till for `serve` processes. `OlderTill` lacks the command `refund`."""

from dataclasses import dataclass, field

from consensual import command, query


def make_version(*, has_refunds):
    @dataclass
    class Till:
        sales: list[int] = field(default_factory=list)

        @command
        def sell(self, number: int) -> None:
            self.sales.append(number)

        if has_refunds:

            @command
            def refund(self, number: int) -> None:
                self.sales.remove(number)

        @query
        def read(self) -> list[int]:
            return [*self.sales]

    return Till


Till = make_version(has_refunds=True)
OlderTill = make_version(has_refunds=False)
