"""What a node knows about the members and the clocks of its mesh, apart from routes."""

from __future__ import annotations

from meshd.base.waits import REAL_TIME, Pace
from meshd.cluster.clocks import ClockOffsets
from meshd.cluster.directory import Directory
from meshd.cluster.local_health import LocalHealth
from meshd.cluster.outages import Outages
from meshd.cluster.own_disk import OwnDisk
from meshd.cluster.steady_clock import SteadyClock
from meshd.orbits.geometry import Geometry, PlanGeometry
from protocols.types import NodeId


class Cluster:
    """One node's view of its mesh. Any machine may read it, and it computes no route.

    Args:
        directory: The directory of a node in a lattice. By default, sites come from a contact plan.
    """

    def __init__(
        self, me: NodeId, pace: Pace = REAL_TIME, directory: Directory | None = None
    ) -> None:
        self.me = me
        self.directory = directory or Directory(me, PlanGeometry())
        self.pace = pace
        """Stretches this node's waits for software."""
        self.clocks = ClockOffsets()
        self.steady = SteadyClock()
        self.outages = Outages(me, pace, self.clocks)
        self.local_health = LocalHealth(pace)
        self.own_disk = OwnDisk()

    @property
    def geometry(self) -> Geometry:
        """The places of the constellation's sites. It is replaced whenever the contact plan is."""
        return self.directory.geometry
