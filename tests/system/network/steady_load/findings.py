"""`Findings`: what the programs have reported, and whether it is as it must be."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from tests.system.network.steady_load.ledger import Account

PAUSE_LIMIT = 2.0
"""Seconds that a write may take, unless a leader was killed."""

NOTED_AFTER = 0.5
"""Seconds after which a write is mentioned."""

ELECTION_TIME = 5.0
"""Seconds after which the death of a leader explains no new pause."""

STARVED_AFTER = 0.5
"""Seconds for which a program must wait for a processor during a pause to explain it."""

WARM_UP, PERIOD = 5, 5
"""Minutes until caches and logs are full; and of the two periods that are compared after that."""

GROWTH_LIMIT = 1.25
"""How much more a process may use at most in the last period than in the first one."""


@dataclass(frozen=True)
class Event:
    """Something that was done to the cluster.

    kinds: the kinds of writes whose leader was killed.
    """

    time: float
    text: str
    kinds: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Pause:
    """The time that one writer needed until a write was acknowledged."""

    kind: str
    writer: str
    begun: float
    ended: float
    load: float

    @property
    def duration(self) -> float:
        return self.ended - self.begun


@dataclass(frozen=True)
class Usage:
    """What a process with a node uses: memory (PSS), descriptors, files with data, text log."""

    memory: int
    descriptors: int
    data: int
    log: int

    def __str__(self) -> str:
        return (
            f'{self.memory / 1e6:.0f} MB, {self.descriptors} fd, {self.data / 1e6:.0f} MB data, '
            f'{self.log / 1e3:.0f} kB log'
        )


@dataclass
class Findings:
    """Collects the reports of all programs.

    waits: how long one of the programs had to wait for a processor since the time before, by the
        time.
    usages: by the minute, and the name of the host. The program on the first one is never killed.
    longest_start: seconds until the first write of a new client. It may have tried another seed
        first, whose name only the silent name server knows.
    others: everything else that is not as it must be.
    """

    events: list[Event] = field(default_factory=list)
    pauses: list[Pause] = field(default_factory=list)
    waits: dict[float, float] = field(default_factory=dict)
    usages: dict[int, Mapping[str, Usage]] = field(default_factory=dict)
    written: dict[tuple[str, str], set[int]] = field(default_factory=lambda: defaultdict(set))
    unknown: Counter[str] = field(default_factory=Counter)
    seen: dict[str, Account] = field(default_factory=lambda: defaultdict(Account))
    turns: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    longest_wait: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    longest_start: float = 0.0
    lost: dict[str, set[int]] = field(default_factory=dict)
    repeated: dict[str, list[int]] = field(default_factory=dict)
    others: list[str] = field(default_factory=list)

    def add_line(self, line: str, load: float) -> None:
        """Add a line of `writing.report`, without the sign at its beginning."""
        match line.split():
            case 'written', kind, writer, number, begun, ended:
                self.written[kind, writer].add(int(number))
                pause = Pause(kind, writer, float(begun), float(ended), load)
                if number == '1':
                    self.longest_start = max(pause.duration, self.longest_start)
                elif pause.duration > NOTED_AFTER:
                    self.pauses.append(pause)
            case 'unknown', kind, *_:
                self.unknown[kind] += 1
            case 'turn', lock, host, asked, acquired:
                self.turns[lock][host] += 1
                wait = float(acquired) - float(asked)
                self.longest_wait[lock] = max(wait, self.longest_wait[lock])
            case 'seen', writer, number:
                self.seen[writer].add(int(number))
            case ('ready',):
                pass
            case _:
                self.others.append(line)

    def find_lost(self, kinds: set[str], accounts: Mapping[str, Account]) -> dict[str, set[int]]:
        """Return the acknowledged numbers of each writer that have not arrived."""
        return {
            writer: accounts.get(writer, Account()).lacks(numbers)
            for (kind, writer), numbers in self.written.items()
            if kind in kinds
        }

    def add_accounts(self, kinds: set[str], accounts: Mapping[str, Account]) -> None:
        """Compare what was acknowledged with what has arrived in the end."""
        self.lost |= {name: lost for name, lost in self.find_lost(kinds, accounts).items() if lost}
        self.repeated |= {name: each.repeated for name, each in accounts.items() if each.repeated}

    def cause(self, pause: Pause) -> str:
        """Return what explains a pause, or '' if nothing does."""
        for event in self.events:
            is_near = pause.begun - ELECTION_TIME < event.time < pause.ended
            if is_near and pause.kind in event.kinds:
                return event.text
        waited = sum(wait for time, wait in self.waits.items() if pause.begun < time < pause.ended)
        return f'the machine was too busy for {waited:.1f} s' if waited > STARVED_AFTER else ''

    def faults(self) -> Iterator[str]:
        """Yield what is not as it must be."""
        for pause in self.pauses:
            if pause.duration > PAUSE_LIMIT and not self.cause(pause):
                yield f'{pause.writer} waited {pause.duration:.1f} s'
        for writer, numbers in self.lost.items():
            yield f'{len(numbers)} acknowledged writes of {writer} were lost: {sorted(numbers)[:9]}'
        for writer, again in self.repeated.items():
            yield f'{len(again)} writes of {writer} were applied twice: {again[:9]}'
        hosts = {host for turns in self.turns.values() for host in turns}
        for lock, turns in self.turns.items():
            if without := hosts - turns.keys():
                yield f'{lock} was never held by {", ".join(sorted(without))}'
        yield from self._find_growth()
        yield from self.others

    def _find_growth(self) -> Iterator[str]:
        """Compare what the program that was never killed used at different times."""
        usages = [next(iter(usage.values())) for usage in self.usages.values()][WARM_UP - 1 :]
        if len(usages) < 2 * PERIOD:
            return
        for name in 'memory', 'descriptors', 'data':
            first, last = (
                max(getattr(usage, name) for usage in period)
                for period in (usages[:PERIOD], usages[-PERIOD:])
            )
            if last > GROWTH_LIMIT * first:
                yield f'{name} has grown from {first} to {last}'
