"""The requested standing links: links outside the contact plan, made by a user or `Bootstrap`."""

from collections.abc import Container, Iterator

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy
from protocols.link import FEATURES, INSTANCE_FEATURE, REDIAL_FEATURE, SEED_FEATURE
from protocols.types import NodeId

STANDING_ROW = RowKind("standing/", bytes.decode, RowPolicy.DATA)
"""The stored rows that hold the addresses of each persistent standing link."""

ADDRESSES_MAX = 4
"""Maximum number of addresses kept per node. The least recently successful one is dropped."""


class StandingLinks:
    """The nodes to which standing links are requested, with the addresses to dial.

    For each node, the address that worked most recently is tried first.
    """

    def __init__(self) -> None:
        self._addresses: dict[NodeId, tuple[str, ...]] = {}
        self._persistent: dict[NodeId, None] = {}
        """Nodes whose standing link is stored on disk and reopened after a restart."""
        self.new: set[NodeId] = set()
        """Nodes whose standing link has not been up since a user requested it."""

    def __contains__(self, node: object) -> bool:
        return node in self._addresses

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._addresses)

    def __len__(self) -> int:
        return len(self._addresses)

    def view(self) -> dict[NodeId, tuple[str, ...]]:
        """Return each node's addresses in the order in which they are tried."""
        return dict(self._addresses)

    def is_persistent(self, node: NodeId) -> bool:
        return node in self._persistent

    def features(self, node: NodeId, seeds: Container[NodeId]) -> tuple[str, ...]:
        """Return the features in a daemon's hello to `node`, which mark a redial and a seed."""
        features = [*FEATURES, INSTANCE_FEATURE]
        if node in self._persistent and node not in self.new:
            features.append(REDIAL_FEATURE)
        if node in seeds:
            features.append(SEED_FEATURE)
        return tuple(features)

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        """Load the persistent standing links from the rows stored before a restart."""
        for key, value in rows:
            if key.startswith(STANDING_ROW.prefix):
                node = NodeId(key[len(STANDING_ROW.prefix) :])
                self._addresses[node] = tuple(STANDING_ROW.decode(value).split("\n"))
                self._persistent[node] = None

    def want(self, node: NodeId, *addresses: str, keep: bool, linked: bool) -> list[Effect]:
        """Request a standing link to a node at one or more addresses.

        Args:
            keep: Persist the request across restarts.
            linked: A link to the node is already up. The addresses are then tried last, not
                first, so that an untested address does not displace a working one.
        """
        if keep:
            self._persistent[node] = None
        others = tuple(at for at in self._addresses.get(node, ()) if at not in addresses)
        return self._put(node, (*others, *addresses) if linked else (*addresses, *others))

    def reached(self, node: NodeId, address: str) -> list[Effect]:
        """Move the address at which a node has just answered to the front of its list."""
        known = self._addresses.get(node, ())
        if not address or not known or known[0] == address:
            return []
        return self._put(node, (address, *(at for at in known if at != address)))

    def forget(self, node: NodeId, address: str = "") -> list[Effect]:
        """Cancel the standing link to a node or, if `address` is given, remove only that address.

        Removing the last address cancels the link too.
        """
        left = tuple(at for at in self._addresses.get(node, ()) if address not in ("", at))
        if left:
            return self._put(node, left)
        self._addresses.pop(node, None)
        self.new.discard(node)
        persistent = self._persistent.pop(node, False) is None
        return [Persist(STANDING_ROW.prefix + node, None)] if persistent else []

    def _put(self, node: NodeId, addresses: tuple[str, ...]) -> list[Effect]:
        self._addresses[node] = addresses[:ADDRESSES_MAX]
        if node not in self._persistent:
            return []
        return [Persist(STANDING_ROW.prefix + node, "\n".join(self._addresses[node]).encode())]
