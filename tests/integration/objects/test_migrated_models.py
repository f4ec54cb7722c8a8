"""`migrate_backup` keeps track of which fields of a Pydantic model are set."""

from pydantic import BaseModel

from tests.support.marks import in_virtual_time
from tests.support.objects.migrating import check_refusal, holder, migrate, store

pytestmark = in_virtual_time


class Order(BaseModel):
    item: str
    count: int = 1


class NewOrder(BaseModel):
    product: str = ''
    count: int = 1


async def test_renamed_field_of_a_model_counts_as_set(tmp_path):
    def convert(state, _):
        state['value']['product'] = state['value'].pop('item')

    await store(tmp_path, holder(Order, Order(item='tea')))
    check_refusal(tmp_path, holder(NewOrder), None, "state.value has the field 'item'")
    new = migrate(tmp_path, holder(NewOrder), convert)
    assert new.value.model_dump(exclude_unset=True) == {'product': 'tea'}
