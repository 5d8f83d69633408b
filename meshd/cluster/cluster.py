"""What a node knows about the members and the clocks of its mesh, apart from routes."""

from __future__ import annotations

from meshd.base.waits import Pace
from meshd.cluster.clocks import ClockOffsets
from meshd.cluster.directory import Directory
from meshd.cluster.local_health import LocalHealth
from meshd.cluster.outages import Outages
from meshd.cluster.steady_clock import SteadyClock
from meshd.orbits.geometry import Geometry


class Cluster:
    """One node's view of its mesh. Any machine may read it, and it computes no route."""

    def __init__(self, directory: Directory, pace: Pace) -> None:
        self.directory = directory
        self.pace = pace
        self.clocks = ClockOffsets()
        self.steady = SteadyClock()
        self.outages = Outages(directory.me, pace, self.clocks)
        self.local_health = LocalHealth(pace)

    @property
    def geometry(self) -> Geometry:
        """The places of the constellation's sites."""
        return self.directory.geometry
