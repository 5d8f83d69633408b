"""Manual fault injection for the daemons that run in one process, as in `meshd demo`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from meshd.adapters.libp2p.links import Libp2pLinks
from protocols.types import NodeId


class Laboratory:
    """A registry of the links of this process's daemons and of the faults injected into them.

    Faults take effect only where light time is emulated: a frame on a failed link is given an
    infinite delay, so it never arrives.
    """

    def __init__(self) -> None:
        self.links: dict[NodeId, Libp2pLinks] = {}
        """The libp2p links of each daemon that is running in this process, by node id."""
        self.faults: set[frozenset[NodeId]] = set()
        """The active faults. A set of two nodes cuts their link; one node alone cuts all
        its links.
        """

    def is_cut(self, a: NodeId, b: NodeId) -> bool:
        """Return whether a fault has been injected at either node or on the link between them."""
        return bool(self.faults) and any(ends in self.faults for ends in ({a}, {b}, {a, b}))

    @contextmanager
    def joined(self, node: NodeId, links: Libp2pLinks) -> Iterator[None]:
        """Register a daemon's links for the duration of a `with` block."""
        self.links[node] = links
        try:
            yield
        finally:
            self.links.pop(node, None)
