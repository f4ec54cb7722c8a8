"""Texts for the changes of a node's status, as events for the page of the demo."""

from collections.abc import Iterator

from consensual.cli.demo.network import name_of, names_of
from consensual.raft import NodeStatus


def describe_changes(before: NodeStatus, after: NodeStatus) -> Iterator[str]:
    """Yield a text for each change between two statuses of a node."""
    name = name_of(after.url)
    if after.role != before.role:
        yield from _role_changes(name, before, after)
    # Only the leader reports changes of the membership. Otherwise every member would repeat them.
    if after.role != 'leader' or before.role != 'leader':
        return
    new_learners = set(names_of(after.learners)) - set(names_of(before.learners))
    if new_learners:
        yield f'learners until they have caught up: {_comma_separated(new_learners)}'
    if before.stable and not after.stable:
        yield 'joint consensus: commits need a majority of the old and of the new voters'
    if after.stable and set(after.voters) != set(before.voters):
        yield f'voters: {_comma_separated(set(names_of(after.voters)))}'


def _role_changes(name: str, before: NodeStatus, after: NodeStatus) -> Iterator[str]:
    """Yield a text for a new role, except for a candidate that becomes a follower."""
    match after.role:
        case 'leader':
            yield f'{name} is the leader of term {after.term}'
        case 'pre_candidate':
            yield f'{name} has no leader and asks for pre-votes for term {after.term + 1}'
        case 'candidate':
            yield f'{name} is a candidate in term {after.term}'
        case 'detached':
            yield f'{name} is detached and keeps its log'
        case 'follower' if before.role == 'leader' and after.term == before.term:
            yield f'{name} cannot reach a majority and steps down'
        case 'follower' if before.role == 'leader':
            yield f'{name} has seen the higher term {after.term} and steps down'
        case 'follower' if before.role == 'detached':
            yield f'{name} receives the log of the leader'


def _comma_separated(names: set[str]) -> str:
    return ', '.join(sorted(names))
