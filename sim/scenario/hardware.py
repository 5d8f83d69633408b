"""The slots, memory and speed of each node, from a scenario's `[node]` and `[[hardware]]`."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import UNSET

from meshd.orbits.sky.sky import Kind
from meshd.scheduler.jobs.shard_runner import WorkPolicy
from meshd.scheduler.power.spacecraft import Spacecraft
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import NodeRules, Scenario
from sim.scenario.topology import Topology


class Computer(NamedTuple):
    """The computing capacity of one node."""

    slots: int
    memory_mb: int = 0
    """The memory that shards may reserve, in mebibytes, or 0 if it is unlimited."""
    speed: float = 1.0

    def work_policy(self, craft: Spacecraft | None = None) -> WorkPolicy:
        """Return the policy of a node whose owner has configured this size."""
        is_sized = self.memory_mb > 0
        return WorkPolicy(
            self.slots, craft=craft, memory_mb=self.memory_mb, is_memory_configured=is_sized
        )


def default_computer(node: NodeRules, kind: Kind) -> Computer:
    """Return the computer of a satellite or a station that no `[[hardware]]` table names."""
    slots = node.slots if kind == "satellite" else node.ground_slots
    return Computer(slots, node.memory_mb or 0, node.speed)


def computers_of(scenario: Scenario, topology: Topology) -> dict[str, Computer]:
    """Return the computer of each node of a topology, by name. A later table overrides an earlier.

    Raises:
        ScenarioError: If a table names no node.
    """
    kinds = zip(topology.names, topology.kinds, strict=True)
    computers = {name: default_computer(scenario.node, kind) for name, kind in kinds}
    for index, table in enumerate(scenario.hardware or ()):
        for name in select_nodes(topology.names, table.nodes, f"hardware[{index}].nodes"):
            before = computers[name]
            computers[name] = Computer(
                before.slots if table.slots is UNSET else table.slots,
                table.memory_mb or before.memory_mb,
                table.speed or before.speed,
            )
    return computers
