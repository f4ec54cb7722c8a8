"""A notebook reloads a module, or runs the cell with a class again."""

from dataclasses import dataclass, field
from functools import wraps

import pytest

from consensual import InvalidParameters, ProcessorFailed, command, direct, query, with_timeout
from consensual.collections import Queue
from tests.support.marks import in_virtual_time
from tests.support.objects.workers import one_node

pytestmark = in_virtual_time


def define_box(step):
    @dataclass
    class Box:
        @command
        def find_step(self) -> int:
            return step

    return Box


def autoreload(cls, step):
    """Do what IPython does: the function keeps its closure, and gets new code and attributes."""
    for name in '__code__', '__dict__':
        setattr(cls.find_step, name, getattr(define_box(step).find_step, name))


async def call_in_each_way(cluster):
    method, proxy = cluster.state.find_step, cluster.object(type(cluster.state))
    return {await method(), await with_timeout(method, 5)(), await proxy.find_step()}


async def test_new_cluster_runs_the_reloaded_code_and_a_running_one_keeps_its_own():
    cls = define_box(1)
    for step in 1, 2, 3:
        async with one_node(cls()) as cluster:
            assert await call_in_each_way(cluster) == {step}
            autoreload(cls, step + 1)
            assert await call_in_each_way(cluster) == {step}


def define_account(decorator, *, is_reordered=False):
    @dataclass
    class Account:
        if is_reordered:

            @decorator
            def move(self, target: str, source: str) -> str:
                return source + target

        else:

            @decorator
            def move(self, source: str, target: str) -> str:
                return source + target

    return Account


def command_of_another_module(function):
    function.__module__ = 'patches'
    return command(function)


@pytest.mark.parametrize(
    'replacement',
    [
        define_account(query).move,
        define_account(command, is_reordered=True).move,
        define_account(command_of_another_module).move,
    ],
    ids=['a query', 'other parameters', 'a patch'],
)
async def test_running_cluster_does_not_take_another_method_for_its_own(replacement):
    cls = define_account(command)
    async with one_node(account := cls()):
        cls.move = replacement
        with pytest.raises(RuntimeError, match='create a new cluster'):
            await account.move('a', 'b')


async def test_override_with_the_attributes_of_its_base_does_not_run_the_base():
    base = define_account(command)

    class Checked(base):
        @wraps(base.move)
        @command
        def move(self, source: str, target: str) -> str:
            raise ValueError(source, target)

    with pytest.raises(TypeError, match='move has a decorator above'):
        async with one_node(Checked()):
            pass


def define_mail():
    @dataclass
    class Mail:
        to: str

    return Mail


Mail, LaterMail = define_mail(), define_mail()


@dataclass
class Post:
    mails: Queue[Mail] = field(default_factory=Queue[Mail])

    @command
    def greet(self) -> None:
        direct(self.mails.put)(LaterMail('ann'))


async def test_error_says_that_two_classes_have_the_same_name():
    async with one_node(post := Post()):
        with pytest.raises(InvalidParameters, match='must be Mail, not another class of that name'):
            await post.mails.put(LaterMail('ann'))


async def test_error_in_a_command_keeps_the_words_that_earlier_releases_store():
    async with one_node(post := Post()):
        with pytest.raises(ProcessorFailed, match='must be Mail, not Mail'):
            await post.greet()
