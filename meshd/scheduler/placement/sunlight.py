"""Creates a node's power supply, which gets its sunlight from the constellation's geometry."""

from meshd.cluster.cluster import Cluster
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun, Sunlight, SunlightHistory
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import Spacecraft
from meshd.scheduler.power.supply import Mains, PowerSupply
from protocols.types import Instant, NodeId


def supply_of(craft: Spacecraft | None, slots: int, me: NodeId, cluster: Cluster) -> PowerSupply:
    """Create the power supply of node `me`: solar for a spacecraft, or mains if `craft` is None.

    While the node has no orbit, a solar supply uses the spacecraft's lamp schedule, or constant
    sunlight if it has none.
    """
    if craft is None:
        return Mains()
    lamp: Sunlight = ALWAYS_SUNLIT
    if craft.lamp_period_ns:
        lamp = SimulatedSun(craft.lamp_period_ns, craft.lamp_night_ns)

    def orbiting_site() -> int | None:
        return cluster.directory.site(me) if cluster.geometry.has_orbits else None

    def light() -> Sunlight:
        site = orbiting_site()
        return lamp if site is None else cluster.geometry.sunlight(site, craft.shadow)

    def history(since: Instant) -> SunlightHistory | None:
        site = orbiting_site()
        return (
            None if site is None else cluster.geometry.sunlight_history(site, craft.shadow, since)
        )

    return SolarSupply(craft, slots, light, history)
