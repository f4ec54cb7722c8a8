"""Majorities, also joint ones, compared with a brute-force calculation (§5.2, §6)."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from consensual.raft.core.quorum import has_quorum, quorum_value
from tests.support.core_values import member

groups = st.lists(st.sampled_from('abcdefg'), unique=True, max_size=5).map(
    lambda ids: tuple(map(member, ids))
)
# One group of voters, or two as in a joint configuration.
electorates = st.one_of(st.tuples(groups), st.tuples(groups, groups))
# What each voter has reached, for example its match index.
values = st.fixed_dictionaries({id_: st.integers(0, 6) for id_ in 'abcdefg'})


def is_majority(group, agreeing) -> bool:
    """Return whether more than half of the group agree, by trying every smallest majority."""
    least = len(group) // 2 + 1
    return any(set(subset) <= set(agreeing) for subset in combinations(group, least))


@given(electorates, st.frozensets(st.sampled_from('abcdefg')))
def test_quorum_is_a_majority_of_every_group(electorate, ids):
    """A joint configuration has two groups (§5.2, §6)."""
    agreeing = {member(id_) for id_ in ids}
    expected = all(is_majority(group, agreeing) for group in electorate)
    assert has_quorum(electorate, agreeing) is expected


@given(electorates, values)
def test_quorum_value_is_the_largest_that_a_quorum_reached(electorate, reached):
    """The leader calculates the commit index in this way (§5.3, §6)."""
    expected = max(
        (
            value
            for value in range(7)
            if has_quorum(electorate, {member(id_) for id_ in reached if reached[id_] >= value})
        ),
        default=0,
    )
    assert quorum_value(electorate, lambda voter: reached[voter.id]) == expected


@given(groups, groups, st.frozensets(st.sampled_from('abcdefg')), st.data())
def test_two_quorums_of_a_joint_configuration_share_a_voter(old, new, ids, data):
    """They share one in each group, so they cannot make conflicting decisions (§6)."""
    electorate = (old, new)
    others = data.draw(st.frozensets(st.sampled_from('abcdefg')))
    first, second = ({member(id_) for id_ in chosen} for chosen in (ids, others))
    if has_quorum(electorate, first) and has_quorum(electorate, second):
        assert first & second & set(old)
        assert first & second & set(new)


def test_empty_group_has_no_quorum():
    """So a node without a configuration cannot elect a leader."""
    assert not has_quorum(((),), set())
    assert quorum_value(((),), lambda _: 9) == 0


def test_another_incarnation_of_a_voter_does_not_count():
    """Nodes b and c lost their data, so they cannot vote in place of b1 and c1."""
    electorate = ((member('a'), member('b'), member('c')),)
    assert not has_quorum(electorate, {member('a'), member('b', life=2), member('c', life=2)})
