"""`Group.owned` has the owners of all releases, and is cheap."""

from hashlib import blake2b
from unittest.mock import patch

from consensual import direct
from consensual.collections import Group

KEYS = [f'shard {number}' for number in range(64)]


def find_owner(names: list[str], key: str) -> str:
    return max(
        names, key=lambda it: blake2b(f'{len(it)}:{it}{key}'.encode(), digest_size=8).digest()
    )


def test_owners_are_those_of_rendezvous_hashing() -> None:
    keys = [*KEYS, KEYS[0]]
    for names in [], ['a'], ['a', 'bb', 'ü'], ['ü', 'a']:
        group = Group(dict.fromkeys(names, 0))
        assert direct(group.owned)('other', keys) == direct(group.owned)('a', []) == []
        for name in names:
            owned = direct(group.owned)(name, keys)
            assert owned == [key for key in keys if find_owner(names, key) == name]
            assert {direct(group.owner)(key) for key in owned} == {name}


def test_only_a_new_member_needs_hashes() -> None:
    group = Group({str(number): 0 for number in range(20)})
    direct(group.owned)('0', KEYS)
    group.values['new'] = 0
    with patch('consensual.collections.group.blake2b', wraps=blake2b) as hashed:
        for name in group.values:
            direct(group.owned)(name, KEYS)
    assert hashed.call_count <= len(KEYS)
