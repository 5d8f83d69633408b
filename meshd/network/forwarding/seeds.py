"""The bootstrap (seed) nodes that a user has configured, each with all of its addresses."""

from collections.abc import Iterable

from meshd.core import Effect, Note, Persist
from meshd.core.rows import RowKind, RowPolicy
from protocols.types import NodeId

BOOTSTRAP_ROW = RowKind("bootstrap/", bytes.decode, RowPolicy.DATA)
"""The stored rows that hold the most recently added address of each seed."""

OLDER_ROW = RowKind("bootstrap-older/", bytes.decode, RowPolicy.DATA)
"""The stored rows that hold the other addresses of each seed, one on each line."""

BOOTSTRAP_MAX = 64
"""Maximum number of configured bootstrap nodes."""

SEED_ADDRESSES_MAX = 8
"""Maximum number of stored addresses of one seed. A further one replaces the oldest."""


class Seeds:
    """The addresses of each seed: those from the settings, and those added later and stored."""

    def __init__(self, settings: Iterable[tuple[NodeId, str]] = ()) -> None:
        self._settings = list(settings)
        self._stored: dict[NodeId, tuple[str, ...]] = {}
        """The stored addresses of each seed, newest first."""

    def __bool__(self) -> bool:
        return bool(self._settings or self._stored)

    def __contains__(self, node: object) -> bool:
        return node in self.addresses()

    def addresses(self) -> dict[NodeId, tuple[str, ...]]:
        """Return the addresses of each seed, sorted by node id, with stored addresses first."""
        found = dict(self._stored)
        for node, address in self._settings:
            found[node] = tuple(dict.fromkeys((*found.get(node, ()), address)))
        return dict(sorted(found.items()))

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> list[Effect]:
        """Load the stored addresses, and delete those of seeds that an earlier release removed."""
        effects: list[Effect] = []
        for key, value in rows:
            if key.startswith(BOOTSTRAP_ROW.prefix):
                self._stored[NodeId(key.removeprefix(BOOTSTRAP_ROW.prefix))] = (
                    BOOTSTRAP_ROW.decode(value),
                )
        for key, value in rows:
            if not key.startswith(OLDER_ROW.prefix):
                continue
            node = NodeId(key.removeprefix(OLDER_ROW.prefix))
            if node in self._stored:
                older = OLDER_ROW.decode(value).split("\n")
                self._stored[node] = tuple(dict.fromkeys((*self._stored[node], *older)))
            else:
                effects.append(Persist(key, None))
        return effects

    def add(self, node: NodeId, address: str) -> list[Effect]:
        """Store an address, or return the note "bootstrap-full" if there are too many seeds."""
        known = self.addresses()
        if len(known) >= BOOTSTRAP_MAX and node not in known:
            return [Note("bootstrap-full", {"node": node, "max": BOOTSTRAP_MAX})]
        addresses = tuple(dict.fromkeys((address, *self._stored.get(node, ()))))
        return self._store(node, addresses[:SEED_ADDRESSES_MAX])

    def remove(self, node: NodeId, address: str) -> list[Effect]:
        """Remove one address of a seed, or the whole seed if it does not have that address.

        An address from the settings returns at the next start.
        """
        known = self.addresses().get(node, ())
        removed = (address,) if address in known else known
        self._settings = [(n, at) for n, at in self._settings if n != node or at not in removed]
        left = tuple(at for at in self._stored.get(node, ()) if at not in removed)
        return self._store(node, left)

    def _store(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        before = self._stored.pop(node, ())
        if addresses:
            self._stored[node] = addresses
        newest = addresses[0].encode() if addresses else None
        effects: list[Effect] = [Persist(BOOTSTRAP_ROW.prefix + node, newest)]
        if addresses[1:] != before[1:]:
            effects.append(
                Persist(OLDER_ROW.prefix + node, "\n".join(addresses[1:]).encode() or None)
            )
        return effects
