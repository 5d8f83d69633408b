"""What every part of an assembled daemon may use: one frozen record in place of the daemon.

The links are no part of it: they are opened later, and clients may ask as soon as they are.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, TypeAlias

from meshd.adapters.blob_store import BlobStore
from meshd.adapters.clock import MissionClock
from meshd.adapters.disk_space import check_space
from meshd.adapters.recorder import Recorder
from meshd.adapters.store import Store
from meshd.config import Config
from meshd.daemon.driver import Driver
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.listeners import Listeners
from meshd.daemon.node_names import NodeNames
from meshd.daemon.planner import PlanSource
from meshd.node import Node
from protocols.errors import MeshError
from protocols.record import Verifier
from protocols.types import Duration, Instant, NodeId

LightDelay: TypeAlias = Literal["none", "held", "carried"]
"""Where frames get their light time: nowhere, at their receiver, or from what carries them."""


@dataclass(frozen=True, slots=True)
class DaemonContext:
    """Made once. State that changes is read from the node's views, between its events."""

    home: Path
    config: Config
    me: NodeId
    site: str
    """Of this node in the sky; "" for none."""
    started_at: Instant
    clock: MissionClock
    plan_source: PlanSource | None
    """None for a node under no sky."""
    node: Node
    driver: Driver
    names: NodeNames
    listeners: Listeners
    store: Store
    blobs: BlobStore
    recorder: Recorder | None
    verifier: Verifier
    light_delay: LightDelay
    laboratory: Laboratory
    stop: Callable[[], None]
    """Ends the daemon, once it has drained."""

    def check_store(self, size: int = 0) -> None:
        """Before new work of so many bytes. Raises MeshError "disk-full" or "store-locked"."""
        if blocked := self.driver.store_blocked:
            raise MeshError(blocked.code, blocked.message)
        check_space(self.home, size)

    def light_ns(self, peer: NodeId, *, inbound: bool = False) -> Duration | None:
        """The light time of the contact that is open with a neighbour; None outside any."""
        router = self.node.router
        now = self.clock.now()
        here = router.site(self.me)
        there = router.site(peer)
        if router.plan is None or here is None or there is None:
            return None
        if router.contact_end(peer, now) is None:
            return None
        ends = (there, here) if inbound else (here, there)
        return router.plan.light_time_ns(*ends, now)
