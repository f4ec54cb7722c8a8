"""The record of which source has applied a node's log. It is JSON in `HardState.provenance`."""

from msgspec import DecodeError, Struct, json

from consensual.raft.driver.edits.fingerprints import CommandCode, Fingerprints, Inputs


class Stop(Struct, frozen=True):
    """The state in which a node was stopped cleanly.

    index: the last entry that it had applied. It has given no result of a later one.
    digest: the digest of the state after that entry; '' if its snapshot has all commands.
    """

    index: int
    digest: str = ''


class Provenance(Struct, frozen=True, omit_defaults=True):
    """What a node remembers of the source with which it has served.

    source: see `Fingerprints`; '' if that is unknown.
    commands: the code with which each command was last confirmed. During a rolling deployment, an
        edited command keeps its previous code here until its first call has been compared.
    inputs: what `source` and `commands` were computed from; empty while they are such a mixture.
    zone_data: the hash of the time zone data; '' if the commands use no dates or zones.
    stop: None while the node is serving, and therefore after a kill.
    stop_failure: why the last clean stop could not record its state; otherwise ''.
    """

    source: str = ''
    commands: dict[str, CommandCode] = {}
    inputs: Inputs = Inputs()
    zone_data: str = ''
    stop: Stop | None = None
    stop_failure: str = ''

    @classmethod
    def decode(cls, text: str) -> 'Provenance':
        """Return the stored record, or an empty one if the text is empty or in an unknown form."""
        try:
            return json.decode(text, type=cls)
        except DecodeError:
            return cls()

    def encode(self) -> str:
        """Return the text to store."""
        return json.encode(self, order='deterministic').decode()

    def find_changed(self, code: Fingerprints) -> set[str]:
        """Return the commands whose code differs in `code`. Added and removed ones do not count."""
        return {
            name
            for name, before in self.commands.items()
            if code.commands.get(name, before).hash != before.hash
        }

    def find_unflagged(self, code: Fingerprints) -> set[str]:
        """Return the changed commands, except those that have gained or lost a feature flag."""
        changed = self.find_changed(code)
        return {name for name in changed if self.commands[name].flags == code.commands[name].flags}
