"""Models that another package defines, and may edit in its next release."""

from datetime import date
from typing import TYPE_CHECKING

import pytest
from pydantic import BaseModel, Field

from consensual import Conversion, NotInUse, register_type
from consensual.raft import RELEASE
from tests.support.objects.holders import Replica

if TYPE_CHECKING:
    from socket import socket


@pytest.mark.parametrize(
    ('protocol', 'flags'), [(7, {'id'}), (8, {'id', 'tier'}), (RELEASE, {'id', 'tier'})]
)
def test_declared_extra_field_keeps_its_flag_from_protocol_version_8_on(protocol, flags):
    class Old(BaseModel, extra='allow'):
        id: int

    class New(Old):
        tier: str | None = None

    old = Replica(Old, protocol=protocol)
    new = Replica(New, old.active, protocol)
    new.apply(old.send(Old(id=1, tier='gold')))
    [stored] = old.restore(new.capture())
    assert (stored.tier, stored.model_fields_set) == ('gold', flags)


class Open(BaseModel, extra='allow'):
    id: int


class Declared(Open):
    tier: str | None = None
    since: date | None = None
    level: int = Field(1, gt=0)


@pytest.mark.parametrize(('protocol', 'tier'), [(9, None), (RELEASE, 'gold')])
@pytest.mark.parametrize('flag', ['', '"$exact":true,'])
def test_declared_extra_field_has_its_value_from_protocol_version_10_on(protocol, tier, flag):
    old = Replica(Open, protocol=protocol)
    new = Replica(Declared, old.active, protocol)
    entry = '{' + flag + old.send(Open(id=1, tier='gold', other=2))[1:]
    old.apply(entry)
    new.apply(entry)
    assert new.state.values[0].tier == tier
    assert new.capture() == old.capture()


@pytest.mark.parametrize(
    ('name', 'extra', 'value'),
    [('tier', 'gold', 'gold'), ('since', '2026-01-02', date(2026, 1, 2)), ('level', 'high', 1)],
)
@pytest.mark.asyncio
async def test_declared_extra_field_gets_a_fitting_value_before_and_after_activation(
    name, extra, value
):
    old = Replica(Open)
    call = old.send(Open(id=1, **{name: extra}))
    old.apply(call)
    new = Replica(Declared, old.active)
    new.restore(old.capture())
    assert new.admit(call) == call  # an upgraded node accepts the call of an old client
    new.apply(call)
    await new.activate()
    new.apply(new.admit(call))
    stored = Replica(Declared).restore(new.capture())
    assert [getattr(each, name) for each in stored] == 3 * [value]


@pytest.mark.asyncio
async def test_assignment_to_a_declared_extra_field_waits_for_activation_and_then_stays():
    old = Replica(Open)
    new = Replica(Declared, old.active)
    model = new.apply(old.send(Open(id=1, tier='gold')))
    model.tier = 'silver'
    with pytest.raises(NotInUse, match='tier'):
        new.send(model)
    await new.activate()
    assert new.add(model).tier == 'silver'


def test_extra_field_cannot_bypass_the_constraint_of_its_declaration():
    with pytest.raises(ValueError, match='greater than 0'):
        Replica(Declared).admit('{"value":{"id":1,"$extra":{"level":-1}}}')


@pytest.mark.parametrize('culprit', ['BaseModel', 'socket'])
def test_model_that_cannot_be_stored_is_refused_until_it_has_a_conversion(culprit):
    class Event(BaseModel):
        if culprit == 'BaseModel':
            body: str | BaseModel
        else:
            body: str
            _connection: 'socket | None' = None

    with pytest.raises(TypeError, match=f'cannot be replicated.*{culprit}'):
        Replica(Event)
    conversion = Conversion(str, dump=Event.model_dump_json, load=Event.model_validate_json)
    register_type(Event, conversion)
    assert Replica(Event).add(Event(body='a')) == Event(body='a')
