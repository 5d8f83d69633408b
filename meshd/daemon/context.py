"""The context object that a daemon passes to its handlers and background tasks.

Components receive this frozen record instead of the `Daemon` itself. The libp2p links are not part
of it: they are opened after the context is built, and libp2p clients may send requests, which need
the context, as soon as the links are open.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, TypeAlias

from meshd.daemon.access.owners import Owners
from meshd.daemon.driver import Driver
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.lattice_searches import LatticeSearches
from meshd.daemon.listeners import Listeners
from meshd.daemon.node_names import NodeNames
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import RestoreFailures
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.disk_space import check_space
from meshd.host.adapters.recorder import Recorder
from meshd.host.adapters.store import Store
from meshd.host.config import Config
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.node.node import Node
from protocols.errors import MeshError
from protocols.record import Verifier
from protocols.types import Duration, Instant, NodeId

LightDelay: TypeAlias = Literal["none", "held", "carried"]
"""How the light travel time of a link is applied to its frames.

"none" adds no delay. With "held", the receiving daemon holds each frame back for the light time.
With "carried", the transport itself delays the frames, as a simulated network does.
"""


@dataclass(frozen=True, slots=True)
class DaemonContext:
    """References to the components of one daemon, created once at startup.

    The context holds no changing state of its own. Handlers read such state from the node's views,
    between two of its events.
    """

    home: Path
    config: Config
    me: NodeId
    """The id of this daemon's node."""
    site: str
    """The satellite or ground station that this node represents, or "" if it has none."""
    started_at: Instant
    """The mission time at which the daemon started."""
    clock: MissionClock
    plan_source: PlanSource | None
    """The inputs of the node's contact plans, or None if it has no constellation."""
    node: Node
    driver: Driver
    names: NodeNames
    listeners: Listeners
    restore_failures: RestoreFailures
    owners: Owners
    store: Store
    blobs: BlobStore
    recorder: Recorder | None
    """The flight recorder, or None if the daemon runs without `--record`."""
    verifier: Verifier
    light_delay: LightDelay
    laboratory: Laboratory
    sandbox: Sandbox
    stop: Callable[[], None]
    """A callback that asks the daemon to drain and then shut down."""
    lattice: LatticeSearches | None = None
    """The lattice that the node is in, or None if it routes by contact plans."""

    def check_store(self, size: int = 0) -> None:
        """Check that the store can accept new work of `size` bytes.

        Raises:
            MeshError: "disk-full" if there is too little disk space, or "store-locked" if another
                program has locked the database.
        """
        if blocked := self.driver.store_blocked:
            raise MeshError(blocked.code, blocked.message)
        check_space(self.home, size)

    def light_ns(self, peer: NodeId, *, inbound: bool = False) -> Duration | None:
        """Return the current one-way light time between this node and a neighbour.

        Args:
            peer: The neighbour.
            inbound: Whether to use the direction from the neighbour to this node.

        Returns:
            The light time, or None if the two have no open contact.
        """
        router = self.node.router
        now = self.clock.now()
        if router.contact_end(peer, now) is None:
            return None
        ends = (peer, self.me) if inbound else (self.me, peer)
        return router.light_time_ns(*ends, now)
