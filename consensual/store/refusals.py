"""Words the errors of a store's job commands for their callers."""

from typing import NoReturn

from consensual._handles.backend import Backend
from consensual._protocol_versions import STORE_JOBS
from consensual.raft import errors
from consensual.raft.commands.conditional import CONDITIONAL
from consensual.store import envelopes


async def raise_for_caller(error: Exception, backend: Backend, sent: str, called: str) -> NoReturn:
    """Raise the error of the command or query `sent` as one of the method that was `called`."""
    for each in error, error.__cause__:
        if each is not None and sent != called and sent in (text := str(each)):
            each.args = (text.replace(sent + CONDITIONAL, called).replace(sent, called),)
    if isinstance(error, errors.ProcessorFailed) and error.declared == envelopes.TOO_MANY_QUEUES:
        raise errors.InvalidParameters(envelopes.QUEUES_ADVICE) from None
    if isinstance(error, errors.NotInUse):
        raise errors.NotInUse(envelopes.NOT_ACTIVE) from error  # it may name the old members
    if type(error) not in (errors.UnknownAction, errors.UnknownQuery):
        raise error
    if await backend.find_protocol_version() < STORE_JOBS:
        raise errors.NotInUse(envelopes.NOT_ACTIVE) from None
    raise type(error)(
        'the nodes of this cluster do not run a Store, which queues and schedules need: use '
        '`consensual serve`, or Cluster(…, state=consensual.Store()). Both open the files of a '
        'KeyValueStore'
    ) from None
