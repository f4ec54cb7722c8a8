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

COUNTS_COPIES = (
    (
        'return self.fees\n\n    def restore',
        'return COPIES.append(self) or self.fees\n\n    def restore',
    ),
    ('RATES.update', 'COPIES = []\nRATES.update'),
)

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


@pytest.mark.parametrize('size', [1, 3])
def test_clean_stop_is_compared_although_no_file_has_changed(version, size):
    shop = version()
    with running(shop.Shop, size) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        simulation.run(1)
        stop(*simulation)
        shop.RATE = 5  # as if it came from the environment
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [REFUSED] * size
        shop.RATE = 1
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [1] * size


def test_voter_that_stopped_early_does_not_overtake_the_refusal_of_a_changed_setting(version):
    shop = version()
    with running(shop.Shop, 3) as simulation:
        early, *others = sorted(simulation, key=lambda node: node is simulation.leader)
        stop(early)
        call(others[0], 'pay')
        simulation.run(1)
        stop(*others)
        shop.RATE = 5
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [REFUSED] * 3
        shop.RATE = 1
        deploy(simulation, shop.Shop)
        assert totals(simulation) == [1] * 3


def test_plain_restart_neither_pauses_a_peer_nor_waits_for_a_silent_one(version):
    shop = version(*COUNTS_COPIES)
    with running(shop.Machine, 5) as simulation:
        node, silent = [it for it in simulation if it is not simulation.leader][:2]
        silent.pause(100)
        node.execute('pay').result()
        stop(node)
        simulation.leader.execute('pay').result()
        node.restart()
        simulation.run(1)  # a heartbeat to catch up, and one to poll
        shop.COPIES.clear()
        started = simulation.now
        node.execute('pay').result()
        assert simulation.now - started < 0.1
        assert [it for it in shop.COPIES if it is not node.machine] == []


@pytest.mark.parametrize('size', [1, 3], ids=['clean stop', 'witness'])
@pytest.mark.parametrize(('change', 'is_refused'), [(COMMENTED, False), (REFACTORED, True)])
def test_digest_of_a_users_snapshot_refuses_only_together_with_an_edit(
    version, size, change, is_refused
):
    unstable = (
        ('return self.fees\n\n    def restore', 'return [self.fees, __name__]\n\n    def restore'),
        ('self.fees = value', 'self.fees = value[0]'),
    )
    with running(version(*unstable).Machine, size) as simulation:
        node = simulation['n1']
        node.execute('pay').result()
        if size == 1:
            stop(node)
        deploy(simulation, version(*unstable, change).Machine, node)
        assert bool(node.status.failure) == is_refused


def test_killed_voters_wait_for_the_one_whose_stop_contradicts_them(version):
    """No file shows the change, except for a comment."""
    new = version(COMMENTED)
    new.RATE = 5
    with running(version().Shop, 3) as simulation:
        *killed, stopped = simulation
        prevent_agreed_snapshots(simulation)
        call(stopped, 'pay')
        for node in killed:
            node.crash()
        stop(stopped)
        stopped.slow_down(0.005)
        deploy(simulation, new.Shop)
        assert totals(simulation) == [REFUSED] * 3


def test_voter_whose_later_stop_confirms_it_is_a_witness_against_an_earlier_stop(version):
    """The edit changes only a payment that was undone before the majority stopped."""
    clears = 'self.fees -= 1', 'self.fees = 0'
    with running(version(clears).Shop, 3) as simulation:
        early, *others = sorted(simulation, key=lambda node: node is simulation.leader)
        prevent_agreed_snapshots(simulation)
        call(early, 'pay')
        stop(early)
        call(others[0], 'refund')
        stop(*others)
        new = version(clears, DEARER).Shop
        deploy(simulation, new, *others)
        deploy(simulation, new, early)
        assert totals(simulation) == [0, 0, 0]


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
        assert all('stop it cleanly once it serves' in it.status.failure for it in simulation)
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


def test_variable_that_has_accepted_an_edit_accepts_no_rollback_to_that_version(
    version, monkeypatch
):
    accepted = version(REFACTORED).Shop
    with running(version().Shop, 1) as simulation:
        node = simulation.leader
        call(node, 'pay')
        deploy(simulation, accepted)
        monkeypatch.setenv(*re.search(r'(\w+)=(\w+)$', node.status.failure).groups())
        deploy(simulation, accepted)
        agree(node)
        deploy(simulation, version(DEARER).Shop)
        call(node, 'pay')
        deploy(simulation, accepted)
        assert totals(simulation) == [REFUSED]


def test_refusal_after_a_kill_names_the_safe_remedy_first_and_the_variable_last(version):
    with running(version().Shop, 1) as simulation:
        node = simulation.leader
        call(node, 'pay')
        deploy(simulation, version(DEARER).Shop)
        assert re.search('previous version.*In development.*ACCEPT_REPLAY', node.status.failure)


def test_same_files_serve_after_a_power_cut_in_the_middle_of_a_rollout(version):
    new = version(REFACTORED).Shop
    with running(version().Shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        call(simulation.leader, 'pay')
        *upgraded, lost = simulation
        for node in upgraded:
            deploy(simulation, new, node)
        lost.crash()
        deploy(simulation, new, *upgraded)
        assert totals(upgraded) == [1, 1]


def test_voter_with_a_stalled_disk_does_not_hold_up_a_majority_without_an_edit(version):
    with running(version().Shop, 3) as simulation:
        *sound, sick = sorted(simulation, key=lambda node: node is not simulation.leader)
        prevent_agreed_snapshots(simulation)
        stop(sick)
        call(sound[0], 'pay')
        new = version(COMMENTED).Shop
        for node in simulation:
            node.restart_with(new)
        sick.disk.stall(120)
        simulation.run(6)
        assert totals(sound) == [1, 1]


def test_no_read_sees_a_replay_that_is_refused(version):
    with running(version().Shop, 1, write_time=0.01) as simulation:
        node = simulation.leader
        call(node, 'pay')
        node.restart_with(version(DEARER).Shop).result()
        with pytest.raises(ProgramOutdated, match="Changed: the commands' files"):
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
    old = version(*COUNTS_COPIES)
    new = version(*COUNTS_COPIES, ('+= self.fee\n', '+= self.fee + 0\n'))
    with running(old.Machine, 3) as simulation:
        deploy(simulation, new.Machine, simulation['n3'])
        old.COPIES.clear()
        for _ in range(3):
            simulation['n3'].execute('pay').result()
        assert len(old.COPIES) == 1


def test_witness_that_cannot_catch_up_is_passed_over(version):
    with running(version().Shop, 5) as simulation:
        oldest, restarted, *others = simulation
        prevent_agreed_snapshots(simulation)
        for node in others:
            deploy(simulation, type(node.machine), node)
        oldest.transfer_leadership(others[0]).result()
        call(restarted, 'pay')
        oldest.disk.stall(300)
        deploy(simulation, version(REFACTORED).Shop, restarted)
        simulation.run(3)
        assert totals([restarted]) == [1]


def test_new_node_compares_the_first_call_of_a_command_that_it_has_not_replayed(version):
    with running(version().Shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        node = simulation.add('n4')
        node.restart_with(version(DEARER).Shop).result()
        simulation.leader.attach_nodes(node).result()
        simulation.run(3)
        call(simulation.leader, 'pay')
        simulation.run(3)
        assert totals(simulation) == [1, 1, 1, REFUSED]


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
    with running(version(RETURNS_TOTAL).Shop, 1) as simulation:
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
        new = version(RETURNS_TOTAL, COMMENTED)
        new.RATE = 5  # as if it came from a package
        deploy(simulation, new.Shop)
        assert totals(simulation) == [REFUSED]


def test_changed_result_after_a_kill_with_the_same_files_is_a_problem_until_it_is_undone(version):
    shop = version(RETURNS_TOTAL)
    with running(shop.Shop, 3) as simulation:
        prevent_agreed_snapshots(simulation)
        pay_and_record(simulation)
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
