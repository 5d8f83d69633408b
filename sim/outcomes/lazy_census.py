"""The census of a lattice in which only some nodes are whole."""

from collections.abc import Sequence
from math import nan

from protocols.types import Instant
from sim.engine.fleet import SiteArrays
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.outcomes.node_census import NodeCensus
from sim.outcomes.samples import Census


class LazyCensus(NodeCensus):
    """Counts the live sites of the whole fleet, and everything else at the whole nodes."""

    def __init__(self, simulator: Simulator, fleet: SiteArrays) -> None:
        super().__init__(simulator, has_work=True)
        self._fleet = fleet

    def take(self, now: Instant) -> Census:
        return super().take(now)._replace(alive=int(self._fleet.alive.sum()))

    def _count_links(self, changed: Sequence[Host], now: Instant) -> tuple[int, int]:
        """Count the planned links between live sites that have a whole node at either end."""
        is_up: dict[tuple[int, int], bool] = {}
        for name, node in self._nodes.items():
            here = self._fleet.lattice.index_of(name)
            for there in node.router.planned_peers(now).sites:
                if self._fleet.alive[there]:
                    peer = node.cluster.directory.node_at(there)
                    is_ready = peer is not None and node.neighbours.ready_link(peer) is not None
                    ends = min(here, there), max(here, there)
                    is_up[ends] = is_up.get(ends, True) and is_ready
        return len(is_up), sum(is_up.values())

    def _known_share(self, changed: Sequence[Host]) -> float:
        """Return NaN, because no node of a lattice is meant to know all others."""
        return nan
