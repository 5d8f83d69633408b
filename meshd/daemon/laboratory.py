"""Hooks for experiments on daemons: the link faults of `meshd demo`, and the simulator's models."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from meshd.host.adapters.libp2p.links import Libp2pLinks
from protocols.types import NodeId

if TYPE_CHECKING:
    from meshd.apps.serving.model_worker import ModelWorker

    OpenWorker = Callable[[Mapping[str, Path]], AbstractAsyncContextManager[ModelWorker]]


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
        self.random_id: Callable[[], int] = lambda: secrets.randbits(62)
        """The source of the ids of streams, sessions and models. The simulator seeds it."""
        self.open_model_worker: OpenWorker | None = None
        """The simulator's replacement for a model worker's process, given the worker's files."""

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
