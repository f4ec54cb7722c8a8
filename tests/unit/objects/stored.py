"""The data of a node, as an earlier release has left them."""

from yarl import URL

from consensual.raft.core.configuration import Configuration, Member
from consensual.raft.core.effects import HardState, Write
from consensual.raft.core.log import Entry, Reconfiguration
from consensual.raft.core.versions import Program
from consensual.storage import MemoryStorage


def stored_before(urls: list[URL], url: URL, program: Program | None = None) -> MemoryStorage:
    """Return the data of a node in a cluster of an earlier release; the first has no program."""
    members = tuple(Member(f'{each.host}:1', f'{each}/', f'data of {each.host}') for each in urls)
    configuration = Reconfiguration(Configuration(members), program=program)
    storage = MemoryStorage()
    state = HardState(f'data of {url.host}', cluster_id='old', is_attached=True, current_term=1)
    storage.write(Write(0, state, first_index=1, entries=[Entry(1, 0.0, configuration)]))
    return storage
