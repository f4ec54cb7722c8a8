"""Lets a node refuse a reply that its `Sender` has mixed up with the reply to another message.

Such a reply could make a read stale, or acknowledge entries that were never stored. So each message
of `Sender.send` carries a tag, which `Node.receive` repeats in the reply. Messages of
`DirectSender.post` have no tag.
"""

from contextlib import suppress
from typing import Any

from consensual.raft.core.message_codec import decode_reply
from consensual.raft.core.messages import Accepted, Propose, Reply, Request
from consensual.raft.errors import InvalidMessage

TAG_KEY = 'reply_check'
"""The key of the tag. It is not 'id' or 'tag', because transports add such keys of their own."""


def make_tag(request: Request, number: int, now: float) -> str:
    """Return the tag of a request. `number` counts the requests since the node's startup.

    The time distinguishes restarts. Drawing a random number would change seeded runs.
    """
    return f'{request.route.sender_incarnation[:6]}.{number}@{now:.3f}'


def tag_fields_of(message: Any) -> dict[str, str]:
    """Return the fields that the reply to a message must repeat: the tag, if there is one."""
    tag = message.get(TAG_KEY) if isinstance(message, dict) else None
    # If a peer sends no tag, a transport with a schema may fill in None or ''.
    return {TAG_KEY: tag} if tag and isinstance(tag, str) else {}


def without_tag(message: Any) -> Any:
    """Return the message without its tag. The argument is not changed."""
    if not isinstance(message, dict):
        return message
    untagged = message.copy()
    untagged.pop(TAG_KEY, None)
    return untagged


def decode_tagged_reply(tag: str, request: Request, message: Any) -> Reply:
    """Like `decode_reply`, but also raise `InvalidMessage` if the reply has another tag.

    A reply without a tag passes, because earlier releases do not repeat it.
    """
    if tag_fields_of(message).get(TAG_KEY, tag) == tag:
        return decode_reply(request, message)
    if isinstance(request, Propose):
        with suppress(InvalidMessage):
            reply = decode_reply(request, message)
            if isinstance(reply, Accepted):  # promises nothing: only the log decides the outcome
                return reply
    raise InvalidMessage(
        'the sender returned the reply to another message. Close a connection on which a send was '
        'cancelled, match replies by random ids, or use raft.OneWayTransport'
    )
