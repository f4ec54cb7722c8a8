"""The log behaves like a list of its entries, also after compaction (§5.3, §7)."""

import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from consensual.raft.core.command_batches import pack
from consensual.raft.core.configuration import Configuration
from consensual.raft.core.log import (
    Entry,
    Founding,
    Log,
    NoOp,
    OpenSession,
    Payload,
    Reconfiguration,
    payload_size,
    text_size,
)
from consensual.raft.errors import InvariantViolated
from tests.support.core_values import address, command, configuration, log_of, member

terms = st.lists(st.integers(1, 5), max_size=12).map(sorted)


@pytest.mark.parametrize(
    'payload',
    [
        command('x' * 1000),
        OpenSession('x' * 1000),
        Reconfiguration(configuration('a'), request='x' * 1000),
        Reconfiguration(configuration('a'), failure='x' * 1000),
        Reconfiguration(configuration('a'), founding=Founding((address('x' * 500),))),
        Reconfiguration(configuration('a'), detached=('x' * 500, 'y' * 500)),
        Reconfiguration(Configuration(voters=(member('x' * 500),))),
    ],
    ids=['command', 'session', 'request', 'failure', 'founding', 'detached', 'member'],
)
def test_size_of_a_payload_includes_all_its_texts(payload: Payload) -> None:
    """Otherwise a message that the leader fills up to a size could become much larger."""
    assert 1000 < payload_size(payload) < 2000


@given(terms, st.data())
def test_entries_includes_both_ends_of_the_range(own_terms, data):
    entries = log_of(own_terms)
    first = data.draw(st.integers(1, len(entries) + 1))
    last = data.draw(st.integers(0, len(entries)))
    assert Log(entries).entries(first, last) == entries[first - 1 : max(last, first - 1)]


def test_terms_never_decrease_along_a_log():
    """An entry of an earlier term after one of a later term breaks log matching (§5.3)."""
    log = Log([Entry(term=3, time=0.0, payload=NoOp())])
    with pytest.raises(InvariantViolated):
        log.append([Entry(term=2, time=0.0, payload=NoOp())])


def test_truncated_entries_count_towards_neither_size_nor_number():
    entries = log_of([1, 1, 1])
    (payload,) = pack(command('x', sequence) for sequence in range(3))
    batch = Entry(term=2, time=0.0, payload=payload)
    log = Log(entries)
    log.truncate(2)
    log.append([batch])
    assert (log.size(2, 2), log.count(2, 2)) == (payload_size(payload), 3)


def test_terms_are_found_after_whole_terms_were_compacted_away():
    """Votes depend on the last term (§5.4.1), and hints on the index at which a term ends."""
    log = Log(log_of([1, 2, 3, 3, 4]))
    log.compact(3)
    assert log.last_index_of_term_at_most(3, 5) == 4
    log.truncate(5)
    assert log.last_term == 3


class CompactedLog(RuleBasedStateMachine):
    """A log after random operations, compared with a list of the entries that it must contain.

    model: that list.
    base: index, term and time stamp of the last entry that was compacted away; zeros if none was.
    """

    @initialize(base=st.tuples(st.integers(0, 9), st.integers(1, 3)), terms=terms)
    def begin(self, base, terms):
        index, term = base
        self.base = (index, term if index else 0, float(index))
        self.model = []
        self.log = Log((), *self.base)
        self.append(terms)

    @rule(more=st.lists(st.integers(0, 2), max_size=6).map(sorted))
    def append(self, more):
        """Append entries. `more` is by how much their terms exceed the last term in the log."""
        least = self.model[-1].term if self.model else self.base[1]
        added = [
            Entry(
                term=max(1, least + term),
                time=float(self.last + place),
                payload=command('x' * (7 * place % 50)),
            )
            for place, term in enumerate(more, 1)
        ]
        self.log.append(added)
        self.model += added

    @rule(data=st.data())
    def truncate(self, data):
        first = data.draw(st.integers(self.base[0] + 1, self.last + 1))
        self.log.truncate(first)
        del self.model[first - self.base[0] - 1 :]

    @rule(data=st.data())
    def compact(self, data):
        index = data.draw(st.integers(self.base[0], self.last))
        dropped = index - self.base[0]
        if dropped:
            entry = self.model[dropped - 1]
            self.base = index, entry.term, entry.time
        self.log.compact(index)
        del self.model[:dropped]

    @rule(further=st.integers(0, 5), later=st.integers(0, 2))
    def replace(self, further, later):
        """Drop all entries, as for a snapshot that ends `further` entries after the log."""
        term = max(1, self.log.last_term + later)
        self.base = self.last + further, term if self.last + further else 0, 0.5
        self.model = []
        self.log.replace(*self.base)

    @rule()
    def erase(self):
        self.base, self.model = (0, 0, 0.0), []
        self.log.replace(*self.base)

    @property
    def last(self):
        return self.base[0] + len(self.model)

    @property
    def indexes(self):
        """The indexes whose terms are known."""
        return range(self.base[0], self.last + 1)

    @property
    def known_terms(self):
        return [self.base[1], *(entry.term for entry in self.model)]

    @invariant()
    def entries_equal_the_list(self):
        first = self.base[0] + 1
        assert (self.log.base_index, self.log.first_index) == (self.base[0], first)
        assert (self.log.last_index, self.log.last_term) == (self.last, self.known_terms[-1])
        assert [*self.log.entries(first, self.last)] == self.model
        assert [self.log.entry_at(index) for index in self.indexes[1:]] == self.model

    @invariant()
    def terms_and_times_are_known_from_the_base_on(self):
        assert [self.log.term_at(index) for index in self.indexes] == self.known_terms
        stamps = [self.base[2], *(entry.time for entry in self.model)]
        assert [self.log.time_at(index) for index in self.indexes] == stamps
        assert self.log.last_time == stamps[-1]

    @invariant()
    def total_size_is_that_of_all_entries(self):
        assert self.log.total_size == sum(payload_size(entry.payload) for entry in self.model)

    @rule(index=st.integers(0, 40), term=st.integers(0, 12))
    def matches_compares_index_and_term(self, index, term):
        known = dict(zip(self.indexes, self.known_terms, strict=True))
        assert self.log.matches(index, term) is (known.get(index) == term)

    @rule(term=st.integers(0, 12), data=st.data())
    def last_of_term_at_most(self, term, data):
        index = data.draw(st.sampled_from(self.indexes))
        known = [
            place
            for place, known in zip(self.indexes, self.known_terms, strict=True)
            if place <= index and known <= term
        ]
        expected = max(known, default=self.base[0] - 1)
        assert self.log.last_index_of_term_at_most(term, index) == expected

    @rule(data=st.data())
    def size_is_the_sum_of_the_payload_sizes(self, data):
        first = data.draw(st.integers(self.base[0] + 1, self.last + 1))
        last = data.draw(st.integers(self.base[0], self.last))
        chosen = self.model[first - self.base[0] - 1 : last - self.base[0]]
        assert self.log.size(first, last) == sum(payload_size(item.payload) for item in chosen)

    @rule(size=st.integers(0, 900), data=st.data())
    def last_index_within_a_size(self, size, data):
        if self.model:
            first = data.draw(st.sampled_from(self.indexes[1:]))
            fitting = [
                last for last in range(first, self.last + 1) if self.size(first, last) <= size
            ]
            assert self.log.last_index_within(first, size) == max(fitting, default=first)

    @rule(size=st.integers(0, 900), data=st.data())
    def first_index_within_a_size(self, size, data):
        last = data.draw(st.sampled_from(self.indexes))
        fitting = [
            first for first in range(self.base[0] + 1, last + 1) if self.size(first, last) <= size
        ]
        assert self.log.first_index_within(last, size) == min(fitting, default=last + 1)

    def size(self, first, last):
        chosen = self.model[first - self.base[0] - 1 : last - self.base[0]]
        return sum(payload_size(entry.payload) for entry in chosen)

    @rule(data=st.data())
    def compacted_entries_raise_an_error(self, data):
        if self.base[0]:
            index = data.draw(st.integers(1, self.base[0]))
            for operation in (
                self.log.entry_at,
                self.log.truncate,
                lambda at: self.log.entries(at, at),
            ):
                with pytest.raises(InvariantViolated, match='compacted'):
                    operation(index)
        if self.base[0] > 1:
            index = data.draw(st.integers(1, self.base[0] - 1))
            for operation in (self.log.term_at, self.log.time_at, self.log.compact):
                with pytest.raises(InvariantViolated, match='compacted'):
                    operation(index)


TestCompactedLog = CompactedLog.TestCase
TestCompactedLog.settings = hypothesis_settings(stateful_step_count=30)


@given(terms.filter(len), st.data())
def test_compaction_keeps_all_entries_after_the_base(own_terms, data):
    """The base is the last compacted entry. The log keeps its term and its time stamp (§7)."""
    entries = [
        Entry(term=entry.term, time=float(index), payload=entry.payload)
        for index, entry in enumerate(log_of(own_terms), 1)
    ]
    whole, log = Log(entries), Log(entries)
    base = data.draw(st.integers(0, len(entries)))
    log.compact(base)
    for index in range(base, len(entries) + 1):
        assert (log.term_at(index), log.time_at(index)) == (
            whole.term_at(index),
            whole.time_at(index),
        )
        assert log.size(index + 1, len(entries)) == whole.size(index + 1, len(entries))
    assert (log.last_index, log.last_term) == (whole.last_index, whole.last_term)


@pytest.mark.parametrize(('last', 'size'), [('x', 1001), ('é', 2003), ('€', 3005), ('🙂', 5008)])
def test_widest_character_sets_the_size_of_a_text(last, size):
    assert text_size('x' * 1000 + last) == size
