"""Checks the journals of a deployment against its final state, without the library's help."""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, pairwise
from math import inf

from consensual.raft.calls.holding import CLEANUP_TIME
from tests.soak.journal import Activity
from tests.soak.workload import CAPACITIES, FinalState

Findings = Iterator[tuple[str, object]]
"""The names of broken rules, each with its evidence."""


def judge(
    activities: Iterable[Activity], final: FinalState, is_punctual: Callable[[Activity], bool]
) -> Findings:
    """Yield the violations.

    is_punctual: whether the timers of a body's process are known to have run on time. Only then can
        a holder learn of a loss before the next one enters. No other check depends on speed.
    """
    of: defaultdict[str, list[Activity]] = defaultdict(list)
    for activity in activities:
        of[activity.kind].append(activity)
        if activity.status == 'unexpected':
            yield 'calls_end_as_documented', activity
    yield from _check_ledger(of['append'], of['bulk'], final.ledger)
    yield from _check_counter(of['add'], of['get'] + of['watch'], final.counter)
    yield from _check_queue(of['put'], _holders_by_item(of['take']))
    yield from _check_barrier(of['barrier'])
    for kind, capacity in CAPACITIES.items():
        for holders in _holders_by_item(of[kind]).values():
            yield from _check_holders(holders, capacity, is_punctual)
            yield from _check_runs(holders) if kind == 'run' else _check_tokens(holders)
    if final.held:
        yield 'nothing_stays_held', final.held


def _check_ledger(appends: list[Activity], bulks: list[Activity], ledger: list[str]) -> Findings:
    positions = {item: position for position, item in enumerate(ledger)}
    allowed = {each.id for each in appends + bulks if each.status != 'refused'}
    numbers: defaultdict[str, list[int]] = defaultdict(list)
    for position, item in enumerate(ledger):
        sender, _, number = item.partition('/')
        numbers[sender].append(int(number or 0))
        if positions[item] != position:
            yield 'applied_once', item
        if sender not in allowed:
            yield 'refused_is_never_applied', item
    for append in _succeeded(appends):
        if positions.get(append.id) != append.value:
            yield 'no_acknowledged_command_is_lost', append
    for bulk in bulks:
        found = numbers[bulk.id]
        results = tuple(positions[f'{bulk.id}/{number}'] for number in found)
        is_prefix = found == [*range(len(found))]
        is_counted = bulk.applied <= len(found) <= bulk.applied + bulk.unsure
        known = bulk.size if bulk.status == 'ok' else len(bulk.results)
        if not (
            is_prefix and is_counted and known <= len(found) and bulk.results == results[:known]
        ):
            yield 'bulk_call_applies_a_prefix', (bulk, found)


def _check_counter(adds: list[Activity], reads: list[Activity], total: int) -> Findings:
    starts = sorted(each.start for each in adds if each.status != 'refused')
    seen = _succeeded(adds + reads)
    highest_before = _highest_before((each.end, each.value) for each in seen)
    for each in seen:
        lowest = highest_before(each.start) + (each.kind == 'add')
        if not lowest <= each.value <= min(total, bisect_right(starts, each.end)):
            yield 'linearizable', each
    for value in _repeated(each.value for each in _succeeded(adds)):
        yield 'linearizable', f'two additions returned {value}'
    if total > len(starts):
        yield 'applied_once', f'the counter is {total} after {len(starts)} additions'


def _check_queue(puts: list[Activity], deliveries: dict[str, list[Activity]]) -> Findings:
    allowed = {each.id for each in puts if each.status != 'refused'}
    for put in _succeeded(puts):
        if put.id not in deliveries:
            yield 'no_job_is_lost', put
    for item, holders in deliveries.items():
        if item not in allowed:
            yield 'refused_is_never_applied', item
        if len({each.value for each in holders}) > 1:
            yield 'applied_once', holders
        if not holders[-1].has_worked:
            yield 'no_job_is_lost', holders[-1]
        for earlier, later in pairwise(holders):
            if earlier.status == 'ok' or earlier.attempt >= later.attempt:
                yield 'finished_job_stays_finished', (earlier, later)


def _check_barrier(waits: list[Activity]) -> Findings:
    """Each process has one caller, so its partner must be in another process."""
    for passed in _succeeded(waits):
        others = (each for each in waits if each.process != passed.process)
        if not any(each.start <= passed.end and passed.start <= each.end for each in others):
            yield 'barrier_needs_all_parties', passed
    for number, count in Counter(each.value for each in _succeeded(waits)).items():
        if count > 2:
            yield (
                'barrier_needs_all_parties',
                (f'{count} callers passed the barrier in round {number}'),
            )


def _check_holders(
    holders: list[Activity], capacity: int, is_punctual: Callable[[Activity], bool]
) -> Findings:
    inside: list[tuple[float, Activity]] = []
    for holder in sorted(holders, key=lambda each: each.entered):
        if holder.status == 'ok':  # the library has confirmed that it held on to the end
            until = holder.left
        elif is_punctual(holder):
            until = min(holder.cancelled, holder.left)
            if holder.left > holder.cancelled + CLEANUP_TIME + 1.0:
                yield 'cancelled_until_it_ends', holder
        else:
            continue
        inside = [(end, each) for end, each in inside if end > holder.entered]
        inside.append((until, holder))
        if len(inside) > capacity:
            yield 'holders_do_not_overlap', [each for _, each in inside]


def _check_tokens(holders: list[Activity]) -> Findings:
    highest_before = _highest_before((each.entered, each.token) for each in holders)
    for holder in holders:
        if holder.token <= highest_before(holder.start):
            yield 'tokens_increase', holder
    for token in _repeated(each.token for each in holders):
        yield 'tokens_increase', f'two holders had the token {token}'


def _check_runs(runs: list[Activity]) -> Findings:
    """One run may start late, if its process was frozen just after it had checked the lock."""
    highest_before = _highest_before((each.entered, each.token) for each in runs)
    late = (each.token for each in runs if each.token < highest_before(each.entered))
    for token in _repeated(late):
        yield (
            'no_run_without_the_lock',
            f'runs with token {token} continued after a later holder had acquired the lock',
        )


def _holders_by_item(activities: list[Activity]) -> dict[str, list[Activity]]:
    """Return those whose bodies have begun, in the order of their tokens."""
    holders: dict[str, list[Activity]] = {}
    for activity in sorted(activities, key=lambda each: each.token):
        if activity.entered < inf:
            holders.setdefault(activity.item, []).append(activity)
    return holders


def _highest_before(facts: Iterable[tuple[float, int]]) -> Callable[[float], int]:
    """Return a function for the highest number before a time, from pairs of times and numbers."""
    ordered = sorted(facts)
    times = [time for time, _ in ordered]
    highest = [*accumulate((number for _, number in ordered), max, initial=0)]
    return lambda time: highest[bisect_left(times, time)]


def _succeeded(activities: list[Activity]) -> list[Activity]:
    return [each for each in activities if each.status == 'ok']


def _repeated(values: Iterable[int]) -> list[int]:
    return [value for value, count in Counter(values).items() if count > 1]
