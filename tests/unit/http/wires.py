"""`Wire`: a connection to a node that sends single requests, without the logic of `Client`."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from consensual.http.client.protocol import Execute, OpenSession, Query, decode_answers, encode
from tests.support.http.raw_connections import RawConnection, connection_to


class Wire:
    """Connection of a client to a node.

    leader: the URL of the leader that the node reported last.
    """

    def __init__(self, connection: RawConnection) -> None:
        self.connection = connection
        self.leader = ''

    def send(self, *requests: Any) -> None:
        """Send requests in one message."""
        self.connection.send(0, data=encode(list(requests)))

    async def answers(self, count: int) -> list[Any]:
        """Receive that many answers, and return them in the order of arrival."""
        answers: list[Any] = []
        while len(answers) < count:
            message = decode_answers((await self.connection.receive()).data)
            self.leader = message.leader
            answers += message.answers
        assert len(answers) == count
        return answers

    async def ask(self, *requests: Any) -> list[Any]:
        """Send requests in one message; return their answers, sorted by request number."""
        self.send(*requests)
        return sorted(await self.answers(len(requests)), key=lambda answer: answer.number)


@asynccontextmanager
async def wire_to(node: Any, headers: Mapping[str, str] | None = None) -> AsyncIterator[Wire]:
    """Connect to a node.

    node: an object with the URL of the node.
    headers: sent with the request that opens the connection.
    """
    async with connection_to(node.url / 'client', headers or {}) as connection:
        yield Wire(connection)


def execute(
    session: int,
    *,
    number: int,
    sequence: int,
    action: str,
    parameters: str = 'null',
    timeout: float = 60.0,
) -> Execute:
    """Return a request to apply a command.

    number: the number of the request; its answer has the same number.
    sequence: the number of the command in its session.
    parameters: JSON text.
    """
    return Execute(number, session, sequence, 0, action, parameters, timeout)


def query(
    name: str,
    parameters: str = 'null',
    *,
    number: int,
    is_linearizable: bool = True,
    timeout: float = 60.0,
) -> Query:
    """Return a request to run a query. See `execute` for the parameters."""
    return Query(number, name, parameters, is_linearizable, timeout)


async def open_session(wire: Wire) -> int:
    """Open a client session (thesis §6.3); return its number."""
    (opened,) = await wire.ask(OpenSession(1, 60.0))
    return int(opened.result)
