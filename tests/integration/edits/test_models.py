"""Models that another package defines, and may edit in its next release."""

from typing import TYPE_CHECKING

import pytest
from pydantic import BaseModel

from consensual import Conversion, register_type
from tests.support.objects.holders import Replica

if TYPE_CHECKING:
    from socket import socket


@pytest.mark.parametrize(('protocol', 'flags'), [(7, {'id'}), (8, {'id', 'tier'})])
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
