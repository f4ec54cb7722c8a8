"""Unknown fields belong to their key: a copy lacks them, and a move keeps them.

The unknown field is `secret`. Each test begins with Ann at the key `users/ann`, and in `teams/a`.
"""

import asyncio
from copy import deepcopy
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from consensual import InvalidParameters, LockLost
from tests.unit.store.keyspace.stores import put, with_client

WHOLE = {'name': 'ann', 'secret': 's'}
NARROW = {'name': 'ann'}


@dataclass
class Profile:
    name: str


@dataclass
class Comment:
    author: Profile


async def open_keyspaces(client):
    await put(client, 'users/ann', WHOLE)
    await put(client, 'teams/a', [WHOLE])
    return SimpleNamespace(
        users=client.keyspace('users/', Profile),
        teams=client.keyspace('teams/', list[Profile]),
        comments=client.keyspace('comments/', Comment),
        raw=client.keyspace(''),
    )


async def embed(it):
    await it.comments.set('1', Comment(await it.users.get('ann')))


async def copy(it):
    await it.users.set('bob', await it.users.get('ann'))


async def copy_and_save_the_original(it):
    await copy(it)
    await it.users.set('ann', await it.users.get('ann'))


async def copy_a_member(it):
    team = await it.teams.get('a')
    await it.teams.set('b', team)
    await it.teams.set('a', team)


async def copy_and_delete_another_key(it):
    await copy(it)
    await it.teams.delete('a')


async def rename(it):
    await copy(it)
    await it.users.delete('ann')


async def delete_first(it):
    user = await it.users.get('ann')
    await it.users.delete('ann')
    await it.users.set('bob', user)


async def clear_first(it):
    user = await it.users.get('ann')
    await it.users.clear()
    await it.users.set('bob', user)


async def rename_twice(it):
    await rename(it)
    await it.users.set('cid', await it.users.get('bob'))
    await it.users.delete('bob')


async def rename_and_redirect(it):
    await rename(it)
    await it.raw.set('users/ann', {'see': 'bob'})


async def move_a_member(it):
    team = await it.teams.get('a')
    await it.teams.set('b', [team.pop()])
    await it.teams.set('a', team)


async def move_a_deep_copy(it):
    await it.users.set('bob', deepcopy(await it.users.get('ann')))
    await it.users.delete('ann')


@pytest.mark.parametrize(
    ('function', 'changes'),
    [
        (embed, {'comments/1': {'author': NARROW}}),
        (copy, {'users/bob': NARROW}),
        (copy_and_save_the_original, {'users/bob': NARROW}),
        (copy_a_member, {'teams/b': [NARROW]}),
        (copy_and_delete_another_key, {'users/bob': NARROW, 'teams/a': None}),
        (rename, {'users/ann': None, 'users/bob': WHOLE}),
        (delete_first, {'users/ann': None, 'users/bob': WHOLE}),
        (clear_first, {'users/ann': None, 'users/bob': WHOLE}),
        (rename_twice, {'users/ann': None, 'users/cid': WHOLE}),
        (rename_and_redirect, {'users/ann': {'see': 'bob'}, 'users/bob': WHOLE}),
        (move_a_member, {'teams/a': [], 'teams/b': [WHOLE]}),
        (move_a_deep_copy, {'users/ann': None, 'users/bob': NARROW}),
    ],
)
@with_client
async def test_only_a_move_takes_unknown_fields_to_another_key(client, function, changes):
    it = await open_keyspaces(client)
    expected = dict(await it.raw.items()) | changes
    await client.transact(function, it)
    assert dict(await it.raw.items()) == {k: v for k, v in expected.items() if v is not None}


@with_client
async def test_record_that_is_embedded_outside_a_transaction_is_a_copy(client):
    it = await open_keyspaces(client)
    await embed(it)
    assert await it.raw.get('comments/1') == {'author': NARROW}


@pytest.mark.parametrize(('name', 'key'), [('users', 'ann'), ('teams', 'a')])
@with_client
async def test_lone_set_refuses_what_may_be_a_move_or_a_copy(client, name, key):
    it = await open_keyspaces(client)
    keys = getattr(it, name)
    value = await keys.get(key)
    with pytest.raises(InvalidParameters, match=r"\['secret'\].*one transact.*deepcopy"):
        await keys.set('new', value)
    assert await keys.get('new') is None
    await keys.set('new', deepcopy(value))
    assert await it.raw.get(f'{name}/new') in (NARROW, [NARROW])


@pytest.mark.parametrize('is_move', [True, False])
@with_client
async def test_edit_through_another_type_is_refused_only_if_it_would_undo_a_move(client, is_move):
    it = await open_keyspaces(client)

    async def edit() -> None:
        await (rename if is_move else copy)(it)
        await it.raw.set('users/bob', await it.raw.get('users/bob') | {'age': 1})

    if is_move:
        with pytest.raises(InvalidParameters, match=r"\['secret'\].*another transaction"):
            await client.transact(edit)
    else:
        await client.transact(edit)
    bob = None if is_move else NARROW | {'age': 1}
    assert await it.raw.get_many(['users/ann', 'users/bob']) == [WHOLE, bob]


@with_client
async def test_move_that_was_not_committed_gives_its_key_no_fields(client):
    it = await open_keyspaces(client)
    user = await it.users.get('ann')

    async def move():
        await it.users.set('bob', user)
        await it.users.delete('ann')

    async with client.lock('x'):
        await put(client, '@locks/x', None)
        with pytest.raises(LockLost):
            await client.transact(move)
    await client.transact(it.users.set, 'bob', user)
    assert await it.raw.get('users/bob') == NARROW


@with_client
async def test_moved_record_keeps_its_ttl(client):
    it = await open_keyspaces(client)

    async def archive():
        await it.users.set('bob', await it.users.get('ann'), ttl=5)
        await it.users.delete('ann')

    await client.transact(archive)
    assert await it.raw.get('users/bob') == WHOLE
    await asyncio.sleep(7)
    assert await it.raw.get('users/bob') is None


def member(name, secret=None):
    return {'name': name, 'secret': secret or name}


async def read_member_of_changed_team(client, before, after):
    """Return the keyspaces, and the second member that the team had before its change."""
    it = await open_keyspaces(client)
    await put(client, 'teams/a', before)
    profile = (await it.teams.get('a'))[1]
    await put(client, 'teams/a', after)
    return it, profile


async def remove_and_publish(it, index, profile):
    team = await it.teams.get('a')
    if index is not None:
        del team[index]
    await it.teams.set('a', team)
    await it.teams.set('b', [profile])


@pytest.mark.parametrize(
    ('team', 'removed', 'expected'),
    [
        pytest.param([member('bob'), member('cid')], 0, member('bob'), id='moved'),
        pytest.param([member('bob'), member('bob')], 0, member('bob'), id='one of twins moved'),
        pytest.param([member('bob'), member('cid')], 1, {'name': 'bob'}, id='another removed'),
        pytest.param([member('bob')], None, {'name': 'bob'}, id='copied'),
        pytest.param([member('bob', 'new')], None, {'name': 'bob'}, id='changed and copied'),
        pytest.param([{'name': 'bob'}], None, {'name': 'bob'}, id='purged and copied'),
    ],
)
@with_client
async def test_member_of_an_earlier_read_is_recognised_at_its_new_index(
    client, team, removed, expected
):
    it, bob = await read_member_of_changed_team(client, [member('ann'), member('bob')], team)
    await client.transact(remove_and_publish, it, removed, bob)
    assert await it.raw.get('teams/b') == [expected]


@with_client
async def test_changed_member_of_an_earlier_read_is_refused_if_it_may_have_moved(client):
    team = [member('bob', 'new')]
    it, bob = await read_member_of_changed_team(client, [member('ann'), member('bob')], team)
    with pytest.raises(InvalidParameters, match=r"\['secret'\].*inside the transaction"):
        await client.transact(remove_and_publish, it, 0, bob)
    assert await it.raw.get_many(['teams/a', 'teams/b']) == [team, None]


@with_client
async def test_one_of_equal_members_moves_without_a_second_read(client):
    it = await open_keyspaces(client)
    await put(client, 'teams/a', [WHOLE, WHOLE])
    team = await it.teams.get('a')

    async def split():
        await it.teams.set('a', team[:1])
        await it.teams.set('b', team[1:])

    await client.transact(split)
    assert await it.raw.get_many(['teams/a', 'teams/b']) == [[WHOLE], [WHOLE]]


@pytest.mark.parametrize('is_deleted', [True, False])
@with_client
async def test_read_of_a_moved_record_through_another_type_is_refused(client, is_deleted):
    it = await open_keyspaces(client)

    async def move_on():
        await rename(it)
        await it.raw.set('users/cid', await it.raw.get('users/bob'))
        if is_deleted:
            await it.raw.delete('users/bob')

    with pytest.raises(InvalidParameters, match=r"\['secret'\].*another transaction"):
        await client.transact(move_on)
    assert await it.raw.items('users/') == [('users/ann', WHOLE)]


@with_client
async def test_member_that_another_type_has_added_in_the_transaction_moves(client):
    it = await open_keyspaces(client)

    async def add_and_move():
        await it.teams.get('a')
        await it.raw.set('teams/a', [WHOLE, member('bob')])
        team = await it.teams.get('a')
        await it.teams.set('b', [team.pop()])
        await it.teams.set('a', team)

    await client.transact(add_and_move)
    assert await it.raw.get_many(['teams/a', 'teams/b']) == [[WHOLE], [member('bob')]]


@with_client
async def test_move_is_refused_if_another_type_stores_its_fields_in_the_deleted_key(client):
    it = await open_keyspaces(client)

    async def start_afresh():
        await rename(it)
        await it.raw.set('users/ann', WHOLE)

    with pytest.raises(InvalidParameters, match=r"\['secret'\].*one type"):
        await client.transact(start_afresh)
    assert await it.raw.get('users/bob') is None


@with_client
async def test_copy_is_no_move_if_a_removed_member_contains_an_equal_record(client):
    it = await open_keyspaces(client)
    threads = client.keyspace('threads/', list[Comment])
    await put(client, 'threads/a', [{'author': WHOLE, 'id': 0}, {'author': WHOLE, 'id': 1}])
    first, _ = await threads.get('a')

    async def remove_last_and_publish_first():
        await threads.set('a', (await threads.get('a'))[:1])
        await threads.set('b', [first])

    await client.transact(remove_last_and_publish_first)
    assert await it.raw.get('threads/b') == [{'author': NARROW}]


@with_client
async def test_record_of_an_earlier_transaction_moves_on_beside_the_next_one(client):
    desks = client.keyspace('desks/', dict[str, Profile])
    await put(client, 'desks/todo', {name: member(name) for name in 'abc'})

    async def advance(current, name):
        todo, doing, done = [it or {} for it in await desks.get_many(['todo', 'doing', 'done'])]
        if current:
            del doing[current.name]
            done[current.name] = current
        doing[name] = todo.pop(name)
        for key, value in ('todo', todo), ('doing', doing), ('done', done):
            await desks.set(key, value)
        return doing[name]

    await client.transact(advance, await client.transact(advance, None, 'a'), 'b')
    assert await client.keyspace('desks/').get('done') == {'a': member('a')}


@pytest.mark.parametrize('is_edited', [False, True])
@with_client
async def test_record_of_an_earlier_move_moves_on_from_a_key_of_another_type(client, is_edited):
    it = await open_keyspaces(client)

    async def join():
        user = await it.users.get('ann')
        await it.teams.set('b', [user])
        await it.users.delete('ann')
        return user

    async def leave(user):
        await it.teams.set('b', [each for each in await it.teams.get('b') if each != user])
        await it.teams.set('c', [user])

    user = await client.transact(join)
    if is_edited:
        user.name = 'anne'
        await it.teams.set('b', [user])
    await client.transact(leave, user)
    assert await it.raw.get_many(['teams/b', 'teams/c']) == [[], [member(user.name, 's')]]


@with_client
async def test_deleting_the_former_key_of_a_record_does_not_turn_its_copy_into_a_move(client):
    it = await open_keyspaces(client)
    team = await it.teams.get('a')

    async def move_to(key, emptied):
        await it.teams.set(key, team)
        await it.teams.delete(emptied)

    await client.transact(move_to, 'b', 'a')
    await client.transact(move_to, 'c', 'a')
    assert await it.raw.get_many(['teams/b', 'teams/c']) == [[WHOLE], [NARROW]]


async def read_user_who_then_leaves(client, record=WHOLE):
    """Return the keyspaces and Ann, whom another process has since moved to `users/old/ann`."""
    it = await open_keyspaces(client)
    user = await it.users.get('ann')
    await it.users.delete('ann')
    await put(client, 'users/old/ann', record)
    return it, user


async def delete_unread(it):
    await it.users.delete('old/ann')


async def read_and_delete(it):
    await it.users.get('old/ann')
    await it.users.delete('old/ann')


async def clear_unread(it):
    await it.users.clear('old/')


async def overwrite_unread(it):
    await it.raw.set('users/old/ann', {'see': 'bob'})


async def delete_something_else(it):
    await it.users.delete('cid')


async def remove_and_set(remove, it, user):
    await remove(it)
    await it.users.set('bob', user)


@pytest.mark.parametrize(
    ('remove', 'expected'),
    [
        (delete_unread, WHOLE),
        (read_and_delete, WHOLE),
        (clear_unread, WHOLE),
        (overwrite_unread, WHOLE),
        (delete_something_else, NARROW),
    ],
)
@with_client
async def test_record_moves_from_a_key_that_it_has_reached_since_its_read(client, remove, expected):
    it, user = await read_user_who_then_leaves(client)
    await client.transact(remove_and_set, remove, it, user)
    assert await it.raw.get('users/bob') == expected


@pytest.mark.parametrize('record', [member('ann', 'new'), member('anne', 's')])
@with_client
async def test_record_that_may_have_left_and_changed_since_its_read_is_refused(client, record):
    it, user = await read_user_who_then_leaves(client, record)
    with pytest.raises(InvalidParameters, match=r"\['secret'\].*inside the transaction"):
        await client.transact(remove_and_set, delete_unread, it, user)
    assert await it.raw.items('users/') == [('users/old/ann', record)]


@pytest.mark.parametrize('record', [WHOLE, member('cid')])
@with_client
async def test_record_that_its_key_still_has_is_copied_beside_any_deletion(client, record):
    it = await open_keyspaces(client)
    user = await it.users.get('ann')
    await put(client, 'users/old/ann', record)
    await client.transact(remove_and_set, delete_unread, it, user)
    assert await it.raw.get('users/bob') == NARROW


@with_client
async def test_members_of_an_earlier_read_move_after_a_write_has_added_their_defaults(client):
    @dataclass(slots=True)
    class Card:
        name: str
        votes: int = 0

    lists = client.keyspace('lists/', list[Card])
    await put(client, 'lists/todo', [member(name) for name in 'abc'])

    async def finish(card):
        await lists.set('todo', [each for each in await lists.get('todo') if each != card])
        await lists.set('done', [*await lists.get('done', []), card])

    for card in await lists.get('todo'):
        await client.transact(finish, card)
    done = await client.keyspace('lists/').get('done')
    assert done == [member(name) | {'votes': 0} for name in 'abc']


@with_client
async def test_record_that_has_moved_back_is_copied_if_the_key_between_is_deleted(client):
    it = await open_keyspaces(client)
    user = await it.users.get('ann')

    async def move(old, new):
        await it.users.set(new, user)
        await it.users.delete(old)

    for keys in ('ann', 'bob'), ('bob', 'ann'), ('bob', 'cid'):
        await client.transact(move, *keys)
    assert await it.raw.items('users/') == [('users/ann', WHOLE), ('users/cid', NARROW)]


async def edit_the_object(it, user):
    user.name = 'anne'
    await it.users.set('ann', user)


async def edit_a_later_read(it, _user, key='ann'):
    later = await it.users.get(key)
    later.name = 'anne'
    await it.users.set(key, later)


async def edit_the_secret(it, _user):
    await it.raw.set('users/ann', member('ann', 'new'))


@pytest.mark.parametrize('edit', [edit_the_object, edit_a_later_read, edit_the_secret])
@with_client
async def test_edit_of_the_original_does_not_turn_its_copy_into_a_move(client, edit):
    it = await open_keyspaces(client)
    user = await it.users.get('ann')
    await client.transact(remove_and_set, lambda it: edit(it, user), it, user)
    assert await it.raw.get('users/bob') == {'name': user.name}


@with_client
async def test_edit_of_the_original_at_its_new_key_is_no_move(client):
    it, user = await read_user_who_then_leaves(client)
    await client.transact(
        remove_and_set, lambda it: edit_a_later_read(it, user, 'old/ann'), it, user
    )
    assert await it.raw.get('users/bob') == NARROW


@pytest.mark.parametrize('other', [member('cid'), member('cid', 's')])
@pytest.mark.parametrize('key', ['users/old/ann', 'users/bob'])
@with_client
async def test_changed_record_is_copied_while_another_is_removed(client, key, other):
    it = await open_keyspaces(client)
    user = await it.users.get('ann')
    await put(client, 'users/ann', member('anne', 's'))
    await put(client, key, other)
    await client.transact(remove_and_set, delete_unread, it, user)
    assert await it.raw.get('users/bob') == NARROW


@with_client
async def test_changed_member_is_refused_even_if_an_equal_one_stays(client):
    twins = [member('bob') | {'tags': [tag]} for tag in 'ab']

    @dataclass
    class Card:
        name: str
        tags: list[str]

    lists = client.keyspace('lists/', list[Card])
    await put(client, 'lists/todo', twins)
    card, _ = await lists.get('todo')
    await put(client, 'lists/todo', [twins[0] | {'name': 'rob'}, twins[1]])

    async def finish():
        await lists.set('todo', (await lists.get('todo'))[1:])
        await lists.set('done', [card])

    with pytest.raises(InvalidParameters, match=r"\['secret'\].*inside the transaction"):
        await client.transact(finish)


@with_client
async def test_copy_is_no_move_if_a_removed_record_differs_only_in_a_list(client):
    @dataclass
    class Order:
        status: str
        items: list[str]

    orders = client.keyspace('orders/', Order)
    await put(client, 'orders/1', {'status': 'new', 'items': ['tea'], 'secret': 's'})
    await put(client, 'orders/2', {'status': 'new', 'items': ['jam'], 'secret': 's'})
    order = await orders.get('1')
    await put(client, 'orders/1', {'status': 'paid', 'items': ['tea'], 'secret': 's'})

    async def publish():
        await orders.set('public', order)
        await orders.delete('2')

    await client.transact(publish)
    assert await client.keyspace('orders/').get('public') == {'status': 'new', 'items': ['tea']}


@with_client
async def test_record_without_a_home_keeps_the_unknown_fields_that_its_target_has(client):
    it = await open_keyspaces(client)
    [user] = await it.teams.get('a')
    await it.teams.delete('a')
    await put(client, 'users/last', member('anne', 's'))
    await it.users.set('last', user)
    assert await it.raw.get('users/last') == WHOLE
