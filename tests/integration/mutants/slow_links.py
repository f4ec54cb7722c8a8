"""Errors in what a leader sends to a peer behind a slow link."""

from tests.integration.mutants.mutant import Edit, Mutant

REPLICATION, PROGRESS = 'core/replication.py', 'core/progress.py'
TESTS = 'tests/unit/raft/core/test_slow_links.py'

SLOW_LINKS = (
    Mutant(
        'late_rejections_count',
        Edit(REPLICATION, '        elif is_first:', '        elif True:'),
        'a late or repeated rejection changes nothing (docs/design.md §4)',
        0,
        killed_by=(TESTS, 'test_late_rejection_is_ignored'),
    ),
    Mutant(
        'heartbeats_follow_entries_that_travel',
        Edit(
            REPLICATION,
            '    elif in_flight.size >= LARGE and progress.match_index >= log.base_index:',
            '    elif False:',
        ),
        'a peer accepts heartbeats while large entries are on their way (docs/design.md §4)',
        0,
        killed_by=(TESTS, 'test_heartbeats_are_empty_while_large_entries_travel'),
    ),
    Mutant(
        'overtaken_entries_count_as_lost',
        Edit(
            REPLICATION,
            '    if progress.in_flight.size_before(request.number) >= LARGE:',
            '    if False:',
        ),
        'large entries are not sent again because a small message was faster (docs/design.md §4)',
        0,
        killed_by=(
            TESTS,
            'test_small_message_that_overtakes_a_large_one_is_sent_again_without_it',
        ),
    ),
    Mutant(
        'lost_entries_are_awaited_for_ever',
        Edit(
            PROGRESS,
            '            if now - sent_at >= (timeout + patience if size else timeout)',
            '            if not size',
        ),
        'the leader retries until the follower has all entries (§5.3)',
        0,
        killed_by=(
            TESTS,
            'test_lost_entries_are_sent_again_without_a_report_of_the_loss',
        ),
    ),
)
