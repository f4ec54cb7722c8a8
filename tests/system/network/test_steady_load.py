"""Steady load in bad surroundings; see `steady_load`. This is the same for half a minute."""

import pytest

from tests.system.network import namespaces
from tests.system.network.steady_load.__main__ import main
from tests.system.network.steady_load.findings import Event, Findings, Usage
from tests.system.network.steady_load.ledger import Account


@pytest.mark.more
@pytest.mark.skipif(bool(namespaces.reason_to_skip()), reason=namespaces.reason_to_skip())
def test_load_goes_on_although_leaders_are_killed_and_clients_vanish(
    capsys: pytest.CaptureFixture[str],
) -> None:
    status = main(['--minutes', '0.5'])
    output = capsys.readouterr().out
    assert status == 0, output
    assert 'was killed' in output
    assert 'clients vanished' in output


def test_lost_and_repeated_writes_are_found() -> None:
    findings, account = Findings(), Account()
    for number in 1, 2, 3:
        findings.add_line(f'written Client a {number} 0.0 0.1', load=0.0)
    for number in 1, 3, 3:
        account.add(number)
    findings.add_accounts({'Client'}, {'a': account})
    assert [*findings.faults()] == [
        '1 acknowledged writes of a were lost: [2]',
        '1 writes of a were applied twice: [3]',
    ]


def test_late_write_without_a_known_outcome_is_no_fault() -> None:
    findings, account = Findings(), Account()
    findings.add_line('unknown Client a 1 NoLeader()', load=0.0)
    findings.add_line('written Client a 2 0.0 0.1', load=0.0)
    for number in 2, 1:
        account.add(number)
    findings.add_accounts({'Client'}, {'a': account})
    assert [*findings.faults()] == []


@pytest.mark.parametrize(
    ('killed', 'is_fault'), [({'Client'}, False), ({'etcd'}, True), (set(), True)]
)
def test_long_pause_needs_a_killed_leader(killed: set[str], is_fault: bool) -> None:
    findings = Findings(events=[Event(10.0, 'a leader was killed', frozenset(killed))])
    findings.add_line('written Client a 2 9.9 12.0', load=0.0)
    assert [*findings.faults()] == ['a waited 2.1 s'] * is_fault


def test_first_write_of_a_client_is_no_pause() -> None:
    findings = Findings()
    findings.add_line('written Client a 1 0.0 2.1', load=0.0)
    assert [*findings.faults()] == []
    assert findings.longest_start == 2.1


def test_pause_on_a_machine_that_is_too_busy_is_no_fault() -> None:
    findings = Findings(waits={10.0: 0.6})
    findings.add_line('written Client a 2 9.0 12.0', load=0.0)
    assert [*findings.faults()] == []


def test_lock_that_a_host_never_gets_is_found() -> None:
    findings = Findings()
    for lock, host in ('a', 'x'), ('b', 'x'), ('b', 'y'):
        findings.add_line(f'turn {lock} {host} 0.0 0.1', load=0.0)
    assert [*findings.faults()] == ['a was never held by y']


@pytest.mark.parametrize('grows', [False, True])
def test_growth_is_found(grows: bool) -> None:
    """The first minutes do not count, and neither does the text log."""
    usages = {
        minute: {
            'x': Usage(
                memory=100 + 5 * grows * minute, descriptors=min(minute, 5), data=7, log=minute
            )
        }
        for minute in range(1, 21)
    }
    expected = ['memory has grown from 145 to 200'] * grows
    assert [*Findings(usages=usages).faults()] == expected
