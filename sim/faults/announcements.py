"""Makes a simulated node announce a planned outage, as `meshd outage add` does."""

from __future__ import annotations

from meshd.core import Publish
from protocols.outage import SCHEDULE_TTL_NS, PlannedOutage
from sim.engine.simulator import Simulator


def announce_outage(simulator: Simulator, name: str, outage: PlannedOutage) -> None:
    """Add an outage to the schedule of the named node. A node that is down announces nothing."""
    host = simulator.host(name)
    member = None if host.node is None else host.node.router.directory.members.get(host.id)
    if host.node is None or member is None:
        return
    outages = host.node.router.outages
    now = simulator.now
    schedule = outages.revised(member, [*outages.pending(host.id, now), outage], now)
    simulator.deliver(host, Publish(schedule, SCHEDULE_TTL_NS))
