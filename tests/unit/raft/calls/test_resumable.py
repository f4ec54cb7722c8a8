"""Until a step fails, a `ResumableGenerator` behaves like a native generator."""

from itertools import product

from consensual.raft.calls.resumable import ResumableGenerator
from tests.support.marks import in_virtual_time

pytestmark = in_virtual_time

CALLS = ('asend', None), ('asend', 1), ('athrow', KeyError), ('aclose',)


async def one_item():
    yield 'item'


async def record(generator, calls):
    outcomes = []
    for name, *arguments in calls:
        try:
            outcomes.append(await getattr(generator, name)(*arguments))
        except (KeyError, TypeError, StopAsyncIteration) as error:
            outcomes.append(type(error))
    await generator.aclose()
    return outcomes


async def test_calls_have_the_outcomes_of_a_native_generator():
    for calls in product(CALLS, repeat=3):
        source = one_item()
        outcomes = await record(ResumableGenerator(source.__anext__), calls)
        await source.aclose()
        assert outcomes == await record(one_item(), calls), calls
