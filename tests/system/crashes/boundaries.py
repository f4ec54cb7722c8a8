"""`crash_at_every_write`: repeat a scripted run, with a crash at another write of a node each time.

The script is `Story`. A node has several lives: each start begins a new one. For each life, the
node crashes at its first write, then in another run at its second write, and so on, until a run
ends without a crash.
"""

from collections import Counter
from collections.abc import Callable
from itertools import product, starmap

from msgspec import Struct, field

from tests.system.crashes.story import Boundary, Story

NAMES = 'n1', 'n2', 'n3', 'n4'
ROLES = {'newcomer', 'founder', 'leader', 'follower', 'candidate', 'learner', 'removed'}
"""What a node can be when it crashes. Pre-candidates are left out, because they do not write.

newcomer: detached, without data.
founder: the leader of a cluster that has no other voter.
removed: detached, with the data of its former cluster.
"""

SENDING_ROLES = 'founder', 'leader'
"""These nodes send messages during a write (thesis §10.2.1), so `CrashMode.delay` matters."""

MAX_WRITES = 200
"""More writes than a node makes in one life."""

SHORT, LONG = 0.3, 1.5
"""Seconds of downtime: the node restarts before the others begin an election, or after it."""

DELAY = 0.02
"""Seconds until the messages of a node have arrived, and the replies are on the way."""


class CrashMode(Struct, frozen=True):
    """How a node crashes, see `Boundary`."""

    is_durable: bool = False
    delay: float = 0.0
    downtime: float = SHORT


FIRST_MODE = CrashMode()
"""Used first at each write. The role of the node then decides which other modes are used."""

Modes = Callable[[str], list[CrashMode]]
"""Returns the other modes for a role."""


class Result(Struct):
    """The crashes of one node.

    writes: the number of writes, by life. The node crashed at each of them.
    roles: the number of these writes, by the role of the node.
    runs: how often the story was run. There are several modes for each write.
    """

    writes: dict[int, int] = field(default_factory=dict)
    roles: Counter[str] = field(default_factory=Counter)
    runs: int = 0


def quick_modes(role: str) -> list[CrashMode]:
    """Return the modes for short tests.

    The write is durable; or it is lost, but the messages that were sent during the write arrive.
    """
    modes = [CrashMode(is_durable=True, downtime=LONG)]
    if role in SENDING_ROLES:
        modes.append(CrashMode(is_durable=False, delay=DELAY, downtime=LONG))
    return modes


def all_modes(_: str) -> list[CrashMode]:
    """Return all combinations, also with a downtime that is shorter than a heartbeat interval."""
    combinations = product((False, True), (0.0, DELAY), (0.02, SHORT, LONG))
    return [mode for mode in starmap(CrashMode, combinations) if mode != FIRST_MODE]


def crash_at_every_write(name: str, modes: Modes = quick_modes) -> Result:
    """Crash a node at each of its writes. Raises `AssertionError` if a check fails."""
    result = Result()
    for life in range(1, lives_of(name) + 1):
        for number in range(1, MAX_WRITES):
            role = play(boundary(name, life, number, FIRST_MODE))
            if role is None:
                break
            other_modes = modes(role)
            for mode in other_modes:
                assert play(boundary(name, life, number, mode)) == role, (
                    'the run is not deterministic'
                )
            result.writes[life] = number
            result.roles[role] += 1
            result.runs += 1 + len(other_modes)
    return result


def boundary(name: str, life: int, number: int, mode: CrashMode) -> Boundary:
    """Return the boundary for a write and a mode."""
    return Boundary(name, life, number, mode.is_durable, mode.delay, mode.downtime)


def lives_of(name: str) -> int:
    """Return how many lives a node has in the story if no crash is added."""
    story = Story()
    story.play()
    return story.simulation[name].lives


def play(at: Boundary) -> str | None:
    """Run the story with a crash; return the role of the node then, or None if it did not crash."""
    story = Story(at)
    try:
        story.play()
    except Exception as error:
        error.add_note(f'to repeat this run, call Story({at}).play()')
        raise
    return story.role_at_crash
