"""Where the digest for a replay comes from, and what a node does until it has one."""

import re

import pytest

from consensual import OutcomeUnknown, ProgramOutdated
from consensual.raft.driver.edits import clean_stop
from tests.unit.objects.deployments import agree, problems
from tests.unit.objects.edits.versions import (
    COMMENTED,
    DEARER,
    FLAGGED,
    REFACTORED,
    REWORDED,
    call,
    deploy,
    prevent_agreed_snapshots,
    running,
    stop,
    totals,
)
from tests.unit.objects.edits.versions import version as version  # noqa: PLC0414 - a fixture

REFUSED = 'ProgramOutdated'

HIDDEN_RATE = '* RATE *', "* globals()['RATE'] *"
"""Makes the rate unreachable by name, so that only a digest or a result shows its change."""

RETURNS_TOTAL = "return 'paid'", 'return str(self.fees)'


# The node's own clean stop.


@pytest.mark.parametrize('size', [1, 3])
@pytest.mark.parametrize(('edit', 'expected'), [(REFACTORED, 1), (DEARER, REFUSED)])
def test_clean_stop_decides_whether_a_replay_is_right(version, size, edit, expected):
    old = version().Shop
    with running(old, size) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        stop(*simulation)
        deploy(simulation, version(edit).Shop)
        assert totals(simulation) == [expected] * size
        deploy(simulation, old if expected == REFUSED else version(edit).Shop)
        assert totals(simulation) == [1] * size


def test_digest_finds_an_edit_that_no_fingerprint_shows(version):
    with running(version(HIDDEN_RATE).Shop, 1) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        stop(*simulation)
        deploy(simulation, version(HIDDEN_RATE, ('RATE = 1', 'RATE = 5'), COMMENTED).Shop)
        assert totals(simulation) == [REFUSED]


def test_stop_confirms_nothing_once_the_node_has_served_again(version):
    with running(version().Shop, 1) as simulation:
        node = simulation.leader
        stop(node)
        deploy(simulation, type(node.machine))
        call(node, 'pay')
        deploy(simulation, version(DEARER).Shop)
        assert totals(simulation) == [REFUSED]


def test_start_without_a_quorum_keeps_the_earlier_stop(version):
    old = version().Shop
    with running(old, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        stop(*simulation)
        for node in simulation:
            node.restart_with(old).result()
            stop(node)
        deploy(simulation, version(REFACTORED).Shop)
        assert totals(simulation) == [1, 1, 1]


def test_slow_digest_counts_as_a_kill_and_the_error_says_so(version, monkeypatch):
    monkeypatch.setattr(clean_stop, 'DIGEST_TIMEOUT', 0)
    with running(version().Shop, 1) as simulation:
        node = simulation.leader
        prevent_agreed_snapshots(simulation)
        call(node, 'pay')
        stop(node)
        deploy(simulation, version(REFACTORED).Shop)
        assert 'counts as a kill, because the digest of its state took' in node.status.failure


def test_voter_that_stopped_last_goes_first(version):
    """The others have no digest of the payment, but they are a majority that stopped cleanly."""
    with running(version().Shop, 5) as simulation:
        prevent_agreed_snapshots(simulation)
        last = simulation.leader
        early = [node for node in simulation if node is not last]
        stop(*early[:2])
        call(last, 'pay')
        early[2].crash()
        early[3].crash()
        stop(last)
        deploy(simulation, version(DEARER).Shop)
        assert totals(simulation) == [REFUSED] * 5


def test_majority_of_clean_stops_suffices(version):
    with running(version().Shop, 3) as simulation:
        leader = simulation.leader
        first, second = (node for node in simulation if node is not leader)
        prevent_agreed_snapshots(simulation)
        call(leader, 'pay')  # the followers have not learned yet that it is committed
        leader.crash()
        stop(first, second)
        deploy(simulation, version(REFACTORED).Shop, first, second)
        assert totals([first, second]) == [1, 1]


def test_stop_counts_until_its_voter_has_become_a_witness(version):
    with running(version().Shop, 3, write_time=0.001) as simulation:
        last = simulation.leader
        killed, stopped = (node for node in simulation if node is not last)
        killed.crash()
        call(last, 'pay')
        stop(stopped, last)
        last.disk.write_time = 0.3
        deploy(simulation, version(REFACTORED).Shop)
        assert totals(simulation) == [1, 1, 1]


def test_refusal_of_the_only_voter_with_a_digest_holds_for_all(version):
    with running(version().Shop, 3) as simulation:
        leader = simulation.leader
        prevent_agreed_snapshots(simulation)
        call(leader, 'pay')
        simulation.isolate(leader)  # before the followers learn that the payment is committed
        stop(*simulation)
        simulation.heal()
        deploy(simulation, version(DEARER).Shop)
        assert totals(simulation) == [REFUSED] * 3


def test_voters_wait_for_a_silent_one_whose_stop_could_confirm_them(version):
    with running(version().Shop, 3) as simulation:
        late = simulation.leader
        killed, stopped = (node for node in simulation if node is not late)
        stop(stopped)
        call(late, 'pay')
        killed.crash()
        stop(late)
        new = version(REFACTORED).Shop
        deploy(simulation, new, killed, stopped)
        read = stopped.call(stopped.machine.total())
        simulation.run(1)
        assert not read.is_done
        deploy(simulation, new, late)
        assert totals(simulation) == [1, 1, 1]


# Kills.


def test_same_source_replays_after_a_kill(version):
    with running(version().Shop, 3) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, version().Shop)
        assert totals(simulation) == [1, 1, 1]


def test_all_killed_voters_refuse_an_edit_until_the_previous_version_has_run(version):
    old, new = version().Shop, version(DEARER).Shop
    with running(old, 3) as simulation:
        call(simulation.leader, 'pay')
        for _ in range(2):  # as a supervisor would
            deploy(simulation, new)
            assert totals(simulation) == [REFUSED] * 3
        assert all('SIGTERM' in node.status.failure for node in simulation)
        deploy(simulation, old)
        agree(simulation.leader)
        deploy(simulation, new)
        call(simulation.leader, 'pay')
        assert totals(simulation) == [6, 6, 6]


def test_clean_stop_of_the_previous_version_lets_a_harmless_edit_start(version):
    old, new = version().Shop, version(REFACTORED).Shop
    with running(old, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        deploy(simulation, new)
        assert all('stop the previous version cleanly' in it.status.failure for it in simulation)
        deploy(simulation, old)
        stop(*simulation)
        deploy(simulation, new)
        assert totals(simulation) == [1, 1, 1]


def test_replayed_timer_counts_as_its_command(version):
    old = version(('seconds, self.pay', "seconds, getattr(self, 'pay')"))
    new = version(('seconds, self.pay', "seconds, getattr(self, 'pay')"), DEARER)
    with running(old.Shop, 1) as simulation:
        call(simulation.leader, 'pay_later', 0.1)
        simulation.run(1)
        deploy(simulation, new.Shop)
        assert totals(simulation) == [REFUSED]


def test_variable_in_the_error_accepts_only_that_version(version, monkeypatch):
    accepted = version(REFACTORED).Shop
    with running(version().Shop, 1) as simulation:
        node = simulation.leader
        call(node, 'pay')
        deploy(simulation, accepted)
        monkeypatch.setenv(*re.search(r'(\w+)=(\w+)$', node.status.failure).groups())
        deploy(simulation, version(DEARER).Shop)
        assert totals(simulation) == [REFUSED]
        deploy(simulation, accepted)
        assert totals(simulation) == [1]


def test_no_read_sees_a_replay_that_is_refused(version):
    with running(version().Shop, 1, write_time=0.01) as simulation:
        node = simulation.leader
        call(node, 'pay')
        node.restart_with(version(DEARER).Shop).result()
        with pytest.raises(ProgramOutdated, match="The code of 'pay', 'pay_later' has changed"):
            call(node, 'total')


def test_refused_version_is_not_activated(version):
    """Otherwise the previous version could not start again."""
    old = version().Shop
    with running(old, 3) as simulation:
        call(simulation.leader, 'pay')
        deploy(simulation, version(DEARER).Shop, changes=['other'])
        assert not any('other' in repr(node.disk.contents.entries) for node in simulation)
        deploy(simulation, old)
        assert totals(simulation) == [1, 1, 1]


# Witnesses.


@pytest.mark.parametrize('with_disk', [True, False])
@pytest.mark.parametrize(('edit', 'expected'), [(REFACTORED, 1), (DEARER, REFUSED)])
def test_running_voter_decides_whether_a_replay_is_right(version, with_disk, edit, expected):
    with running(version().Shop, 3) as simulation:
        call(simulation.leader, 'pay')
        if with_disk:
            node = simulation['n3']
            deploy(simulation, version(edit).Shop, node)
        else:
            node = simulation.add('n4')
            node.restart_with(version(edit).Shop).result()
            simulation.leader.attach_nodes(node)
            simulation.run(3)
        assert totals([node]) == [expected]
        deploy(simulation, type(node.machine), node)
        assert totals([node]) == [expected]


@pytest.mark.parametrize('restarts', [1, 2])
def test_first_call_of_an_edited_command_is_compared(version, restarts):
    old, new = version().Shop, version(DEARER).Shop
    with running(old, 3) as simulation:
        node = simulation['n3']
        for _ in range(restarts):
            deploy(simulation, new, node)
        assert totals([node]) == [0]
        with pytest.raises(OutcomeUnknown, match='differs from that of n'):
            call(node, 'pay')
        deploy(simulation, new, node)
        assert totals(simulation) == [1, 1, REFUSED]
        deploy(simulation, old, node)
        assert totals(simulation) == [1, 1, 1]


def test_only_the_first_call_is_compared_and_only_with_one_witness(version):
    counted = (
        'return self.fees\n\n    def restore',
        'return COPIES.append(self) or self.fees\n\n    def restore',
    )
    declared = 'RATES.update', 'COPIES = []\nRATES.update'
    old = version(counted, declared)
    new = version(counted, declared, ('+= self.fee\n', '+= self.fee + 0\n'))
    with running(old.Machine, 3) as simulation:
        deploy(simulation, new.Machine, simulation['n3'])
        old.COPIES.clear()
        for _ in range(3):
            simulation['n3'].execute('pay').result()
        assert len(old.COPIES) == 1


def test_flagged_edit_rolls_out(version):
    new = version(FLAGGED).Shop
    with running(version().Shop, 3) as simulation:
        for node in simulation:
            call(node, 'pay')
            deploy(simulation, new, node, changes=['dear'])
        call(simulation.leader, 'pay')
        assert totals(simulation) == [8, 8, 8]


def test_rollback_repairs_a_node_that_was_stopped_with_a_wrong_state(version):
    old = version().Shop
    with running(old, 3) as simulation:
        node = simulation['n3']
        prevent_agreed_snapshots(simulation)
        deploy(simulation, version(('fee = 1 *', 'fee = (1 + amount) *')).Shop, node)
        call(node, 'pay')
        call(node, 'pay', 4)
        stop(node)
        deploy(simulation, old, node)
        assert totals(simulation) == [2, 2, 2]


# Results.


def pay_and_record(simulation):
    """Pay until the log has the checksums of a whole interval."""
    for _ in range(3):
        call(simulation.leader, 'pay')
        simulation.run(3.1)


def test_reworded_result_raises_no_alarm_at_a_later_restart(version):
    with running(version().Shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
        stop(*simulation)
        new = version(REWORDED).Shop
        for machine in new, new, version(REWORDED, COMMENTED).Shop:
            deploy(simulation, machine)
            assert totals(simulation) == [3, 3, 3]
            assert [problems(node) for node in simulation] == [[], [], []]


def test_changed_result_counts_as_an_edit_after_a_kill(version):
    with running(version(HIDDEN_RATE, RETURNS_TOTAL).Shop, 1) as simulation:
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
        new = version(HIDDEN_RATE, RETURNS_TOTAL, COMMENTED, ('RATE = 1', 'RATE = 5'))
        deploy(simulation, new.Shop)
        assert totals(simulation) == [REFUSED]


@pytest.mark.parametrize('is_clean', [False, True])
def test_changed_result_with_the_same_source_is_a_problem_until_it_is_undone(version, is_clean):
    shop = version(RETURNS_TOTAL)
    with running(shop.Shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
        if is_clean:
            stop(*simulation)
        shop.RATE = 5  # as if it came from the environment
        deploy(simulation, shop.Shop)
        assert [problems(node) for node in simulation] == [['replay']] * 3
        pay_and_record(simulation)
        shop.RATE = 1
        deploy(simulation, shop.Shop)
        assert [problems(node) for node in simulation] == [[], [], []]
        assert totals(simulation) == [6, 6, 6]


def test_voter_that_has_restarted_too_cannot_confirm_a_changed_result(version):
    """Its log lacks the checksums, so it does not notice that its state is equally wrong."""
    shop = version(RETURNS_TOTAL)
    with running(shop.Shop, 3) as simulation:
        simulation['n3'].crash()
        pay_and_record(simulation)
        shop.RATE = 5
        deploy(simulation, shop.Shop)
        assert [problems(node) for node in simulation] == [['replay'], ['replay'], []]


@pytest.mark.parametrize('size', [1, 3], ids=['clean stop', 'witness'])
def test_changed_result_is_no_problem_if_a_digest_confirms_the_state(version, size):
    shop = version(
        ("return 'paid'", 'return REPLY'), ('RATES.update', "REPLY = 'paid'\nRATES.update")
    )
    with running(shop.Shop, size) as simulation:
        node = simulation['n1']
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
        if size == 1:
            stop(node)
        shop.REPLY = 'bezahlt'
        deploy(simulation, shop.Shop, node)
        assert (totals([node]), problems(node)) == ([3], [])
