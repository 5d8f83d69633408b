"""The energy that a run's shards used, and the extremes of its batteries and temperatures.

Each node's supply meters these exactly, but forgets them when it is killed. `PowerLog` keeps them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshd.node.node import Node
from meshd.scheduler.power.solar_supply import PowerTotals, SolarSupply
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import Instant


class PowerLog:
    """Collects the power totals of every life of every node that has a spacecraft."""

    def __init__(self) -> None:
        self._ended: list[PowerTotals] = []

    def on_node_ended(self, node: Node, now: Instant) -> None:
        """Keep the totals of a node that is about to be killed or to become dormant."""
        self._ended += _totals_of([node], now)

    def totals(self, running: Iterable[Node], now: Instant) -> list[PowerTotals]:
        """Return the totals of all nodes that have ended, and of the running ones until `now`."""
        return self._ended + _totals_of(running, now)


def _totals_of(nodes: Iterable[Node], now: Instant) -> list[PowerTotals]:
    supplies = (node.scheduler.runner.supply for node in nodes)
    return [supply.totals(now) for supply in supplies if isinstance(supply, SolarSupply)]


def power_counters(totals: Sequence[PowerTotals]) -> dict[str, float]:
    """Return a run's four power metrics by name, or none if all nodes had mains power."""
    if not totals:
        return {}
    return {
        "energy_wh": sum(each.energy_j for each in totals) / 3_600,
        "battery_wh": sum(each.battery_j for each in totals) / 3_600,
        "charge_share_least": min(each.charge_least for each in totals),
        "temperature_c_most": max(each.temperature_k_most for each in totals) - ZERO_CELSIUS_K,
    }
