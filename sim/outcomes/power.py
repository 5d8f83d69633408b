"""The energy that a run's shards used, its batteries' charge and wear, and its temperatures.

Each node's supply meters these exactly, but forgets them when it is killed. `PowerLog` keeps them.
"""

from collections.abc import Iterable, Sequence
from operator import add

from meshd.node.node import Node
from meshd.scheduler.power.battery_use import BatteryUse
from meshd.scheduler.power.solar_supply import PowerTotals, SolarSupply
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import SECOND, Duration, Instant, NodeId
from sim.engine.modelled_gpus import HostGpus


class PowerLog:
    """Collects the power totals of every life of every node that has a spacecraft."""

    def __init__(self) -> None:
        self._ended: dict[NodeId, PowerTotals] = {}

    def on_node_ended(self, node: Node, now: Instant) -> None:
        """Keep the totals of a node that is about to be killed or to become dormant."""
        _add_life(self._ended, node, now)

    def totals(self, running: Iterable[Node], now: Instant) -> list[PowerTotals]:
        """Return the totals of each node over all its lives, until `now`."""
        totals = dict(self._ended)
        for node in running:
            _add_life(totals, node, now)
        return list(totals.values())


def _add_life(totals: dict[NodeId, PowerTotals], node: Node, now: Instant) -> None:
    """Add a node's present life to its earlier ones, unless it has mains power."""
    supply = node.scheduler.runner.supply
    if not isinstance(supply, SolarSupply):
        return
    life = supply.totals(now)
    if earlier := totals.get(node.config.node):
        life = PowerTotals(
            earlier.energy_j + life.energy_j,
            earlier.battery_j + life.battery_j,
            min(earlier.charge_least, life.charge_least),
            max(earlier.temperature_k_most, life.temperature_k_most),
            BatteryUse(*map(add, earlier.battery, life.battery)),
        )
    totals[node.config.node] = life


def gpu_counters(hosts: Sequence[HostGpus], run_ns: Duration) -> dict[str, float]:
    """Return the metrics of the GPUs of some hosts by name, or none if there are no GPUs."""
    if not (hosts and run_ns):
        return {}
    offered_s = sum(len(each.sizes_mb) for each in hosts) * run_ns / SECOND
    counters = {"gpu_share": sum(each.lent_s for each in hosts) / offered_s}
    if any(each.each_w for each in hosts):
        counters["gpu_energy_wh"] = sum(each.energy_j for each in hosts) / 3_600
    return counters


def power_counters(totals: Sequence[PowerTotals]) -> dict[str, float]:
    """Return a run's power metrics by name, or none if all nodes had mains power.

    Args:
        totals: The totals of each node that has a spacecraft.
    """
    if not totals:
        return {}
    counters = {
        "energy_wh": sum(each.energy_j for each in totals) / 3_600,
        "battery_wh": sum(each.battery_j for each in totals) / 3_600,
        "charge_share_least": min(each.charge_least for each in totals),
        "temperature_c_most": max(each.temperature_k_most for each in totals) - ZERO_CELSIUS_K,
        "battery_cycles_mean": sum(each.battery.cycles for each in totals) / len(totals),
        "battery_cycles_most": max(each.battery.cycles for each in totals),
    }
    if seconds := sum(each.battery.seconds for each in totals):
        counters["charge_share_mean"] = sum(each.battery.charge_s for each in totals) / seconds
    return counters
