"""Looks up a node's sunlight in the contact plan, and creates the node's power supply."""

from __future__ import annotations

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun, SunlightProfile, sunlight
from meshd.routing.router import Router
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import Shadow, Spacecraft
from meshd.scheduler.power.supply import Mains, PowerSupply
from protocols.types import NodeId


def sunlight_at_node(
    router: Router, node: NodeId, shadow: Shadow = "cylinder"
) -> SunlightProfile | None:
    """Return the node's sunlight profile, or None if the contact plan has no position for it."""
    plan = router.plan
    site = router.directory.site(node)
    if plan is None or site is None or plan.trajectory is None:
        return None
    return sunlight(plan, site, shadow)


def supply_of(craft: Spacecraft | None, slots: int, me: NodeId, router: Router) -> PowerSupply:
    """Create the power supply of node `me`: solar for a spacecraft, or mains if `craft` is None.

    While the node has no orbit, a solar supply uses the spacecraft's lamp schedule, or constant
    sunlight if it has none.
    """
    if craft is None:
        return Mains()
    lamp: SunlightProfile | SimulatedSun = ALWAYS_SUNLIT
    if craft.lamp_period_ns:
        lamp = SimulatedSun(craft.lamp_period_ns, craft.lamp_night_ns)
    return SolarSupply(craft, slots, lambda: sunlight_at_node(router, me, craft.shadow) or lamp)
