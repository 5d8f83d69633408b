"""When the Sun shines on a node, by its orbit in the plan; and the power that it lives on."""

from __future__ import annotations

from meshd.power.solar_supply import SolarSupply
from meshd.power.spacecraft import Shadow, Spacecraft
from meshd.power.sunlight import ALWAYS_SUNLIT, SimulatedSun, SunlightProfile, sunlight
from meshd.power.supply import Mains, PowerSupply
from meshd.routing.router import Router
from protocols.types import NodeId


def sunlight_at_node(
    router: Router, node: NodeId, shadow: Shadow = "cylinder"
) -> SunlightProfile | None:
    """When it is light at a node; None for a node without an orbit."""
    plan = router.plan
    site = router.site(node)
    if plan is None or site is None or plan.trajectory is None:
        return None
    return sunlight(plan, site, shadow)


def supply_of(craft: Spacecraft | None, slots: int, me: NodeId, router: Router) -> PowerSupply:
    """The power supply of a node of this craft."""
    if craft is None:
        return Mains()
    lamp: SunlightProfile | SimulatedSun = ALWAYS_SUNLIT
    if craft.lamp_period_ns:
        lamp = SimulatedSun(craft.lamp_period_ns, craft.lamp_night_ns)
    return SolarSupply(craft, slots, lambda: sunlight_at_node(router, me, craft.shadow) or lamp)
