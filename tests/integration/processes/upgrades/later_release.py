"""`later_release`: the present code as a later release might change it, for tests of upgrades.

It has a new kind of entry, a new command, another meaning of `put`, and another snapshot format.
"""

import re
from pathlib import Path

from consensual.raft.core.versions import RELEASE
from tests.support.history import copy_present
from tests.support.processes.releases import Code, code_in

EDITS = {
    'raft/core/versions.py': (rf'(?m)^RELEASE = {RELEASE}$', f'RELEASE = {RELEASE + 1}'),
    'raft/core/log.py': (
        r'(?m)^Payload = ',
        "class Milestone(NoOp, frozen=True, array_like=True, gc=False, tag='milestone'):\n"
        '    pass\n\n\nPayload = Milestone | ',
    ),
    'raft/core/replication.py': (
        r'(?m)^(?=    downtime = measure_downtime)',
        '    program = state.latest_configuration.change.program\n'
        f'    if program is not None and program.release > {RELEASE}:\n'
        '        from consensual.raft.core.log import Milestone\n'
        '        return append_as_leader(state, [Milestone()])\n',
    ),
    'machines/kv/machine.py': (
        r'\Z',
        f"""

class KeyValueStore(KeyValueStore):
    is_later = False

    def __init__(self):
        super().__init__()
        count = CommandHandler(self._count, release={RELEASE + 1})
        self.processors = {{**self.processors, 'count': count}}
        self.consensual_hooks = MachineHooks(use=self.use)

    def use(self, program, *, is_restoring=False):
        self.is_later = program is not None and program.release > {RELEASE}

    def snapshot(self):
        return {{'later': super().snapshot()}} if self.is_later else super().snapshot()

    def restore(self, value):
        super().restore(value['later'] if self.is_later else value)

    def _put(self, parameters, *, context):
        if 'consensual {RELEASE + 1}' in context.changes:
            super()._put(parameters, context=context)
        return super()._put(parameters, context=context)

    def _count(self, _):
        return len(self._store.records)
""",
    ),
}
"""For each file, a pattern that occurs once, and what replaces it."""


def later_release(folder: Path) -> Code:
    """Write the code to a folder."""
    package = copy_present(folder) / 'consensual'
    for name, (pattern, text) in EDITS.items():
        code, times = re.subn(
            pattern, lambda _, text=text: text, (package / name).read_text('utf-8')
        )
        assert times == 1, name
        (package / name).write_text(code, 'utf-8')
    return code_in(folder)
