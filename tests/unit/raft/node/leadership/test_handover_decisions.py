"""Each condition of an automatic handover. `A` is the leader."""

import pytest

from consensual.raft.core.configuration import Member
from consensual.raft.driver.handover import decisions
from consensual.raft.driver.handover.decisions import PingResult, Position, Symptoms, VoterReport
from consensual.raft.driver.monitoring.reports import is_overdue

A, B, C, D = (Member(id=name, url=f'memory://{name}', incarnation=name) for name in 'abcd')
THREE = ((A, B, C),)
JOINT = ((A, B, C), (A, B, D))


def pinged(reached, *, has_backlog=False, match_index=9):
    return PingResult([*reached], has_backlog, match_index)


def choose(b, c, *, groups=THREE, eligible=(A, B, C)):
    return decisions.choose_reachable_successor(groups, eligible, {B: b, C: c}, min_index=9)


def find_ahead(report_of_c, groups=THREE):
    reports = {B: VoterReport(6), C: report_of_c}
    return [*decisions.find_majority_ahead(groups, Position(5), reports)]


def test_attempts_are_twenty_election_timeouts_apart():
    assert not decisions.may_attempt(10, 0.5, is_stopping=False)
    assert decisions.may_attempt(10.1, 0.5, is_stopping=False)


def test_stopping_node_neither_attempts_nor_complains():
    assert not decisions.may_attempt(99, 0.5, is_stopping=True)
    assert not decisions.should_complain(99, 0.5, is_stopping=True)


def test_member_complains_after_two_election_timeouts():
    assert not decisions.should_complain(1, 0.5, is_stopping=False)
    assert decisions.should_complain(1.1, 0.5, is_stopping=False)


def test_leader_that_a_majority_reaches_stays():
    assert not decisions.should_seek_successor(THREE, A, [C], [B, C])
    assert decisions.should_seek_successor(THREE, A, [], [B, C])


def test_leader_that_every_majority_needs_stays():
    assert not decisions.should_seek_successor(THREE, A, [], [B])


def test_successor_needs_links_in_both_directions():
    assert choose(pinged('c'), pinged('b')) == B
    assert choose(pinged('c'), pinged('')) is None


def test_voter_that_stores_nothing_elects_nobody():
    assert choose(pinged('c'), pinged('b', match_index=8)) is None


def test_joint_configuration_needs_both_majorities():
    assert choose(pinged('c'), pinged('b'), groups=JOINT) is None
    assert find_ahead(VoterReport(6), JOINT) == []


def test_leaving_voter_is_no_successor():
    assert choose(pinged('c'), pinged('b'), eligible=[C]) == C
    ahead = {B: VoterReport(7), C: VoterReport(6)}
    assert decisions.choose_advancing_successor([C], ahead, {B: 9, C: 9}) == C


def test_successor_without_a_backlog_is_preferred():
    assert choose(pinged('c', has_backlog=True, match_index=10), pinged('b')) == C


def test_successor_with_the_longest_stored_log_is_preferred():
    assert choose(pinged('c'), pinged('b', match_index=10)) == C
    ahead = {B: VoterReport(7), C: VoterReport(6)}
    assert decisions.choose_advancing_successor([B, C], ahead, {B: 8, C: 9}) == C


def test_leader_must_fail_for_an_election_timeout():
    assert not decisions.is_confirmed(4, 0.1, 0.5)
    assert decisions.is_confirmed(5, 0.1, 0.5)


def test_disk_counts_only_if_it_is_behind_and_the_log_is_filling():
    applied = Position(9, 20)
    assert decisions.find_position(applied, 5, is_log_filling=True) == Position(5)
    assert decisions.find_position(applied, 5, is_log_filling=False) == applied
    assert decisions.find_position(applied, 12, is_log_filling=True) == applied


def test_idle_or_restoring_node_has_not_stalled():
    assert decisions.is_expected_to_advance(Position(5), 6, is_restoring=False)
    assert not decisions.is_expected_to_advance(Position(5), 5, is_restoring=False)
    assert not decisions.is_expected_to_advance(Position(5), 6, is_restoring=True)


def test_majority_must_have_finished_the_entry():
    assert find_ahead(VoterReport(6)) == [B, C]
    assert find_ahead(VoterReport(5)) == []


def test_stuck_or_full_voter_is_not_ahead():
    assert find_ahead(VoterReport(6, ['stuck'])) == []
    assert find_ahead(VoterReport(6, ['log'])) == []
    assert find_ahead(VoterReport(6, ['overload'])) == [B, C]


@pytest.mark.parametrize(('handovers', 'seconds'), [(0, 2), (1, 4), (4, 32), (5, 60), (9999, 60)])
def test_each_handover_doubles_the_wait_up_to_a_minute(handovers, seconds):
    assert decisions.has_waited_enough(seconds, handovers)
    assert not decisions.has_waited_enough(seconds - 0.1, handovers)


def test_timer_is_overdue_after_thirty_seconds():
    assert not is_overdue(100, 130)
    assert is_overdue(100, 131)


@pytest.mark.parametrize(
    ('symptoms', 'is_problem', 'hands_over'),
    [
        (Symptoms(), False, False),
        (Symptoms(has_client_failure=True), False, False),
        (Symptoms(has_timeout=True), True, False),
        (Symptoms(has_timeout=True, has_client_failure=True), True, True),
        (Symptoms(is_log_filling=True), True, True),
        (Symptoms(has_overdue_timer=True), True, True),
    ],
)
def test_stall_counts_only_if_somebody_suffers(symptoms, is_problem, hands_over):
    assert decisions.harms_anybody(symptoms) is is_problem
    assert decisions.harms_others(symptoms) is hands_over
