"""The slots, memory, GPUs, speed and storage of each node, from `[node]` and `[[hardware]]`."""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import UNSET, UnsetType

from meshd.base.intake.functions import is_function_name
from meshd.base.mesh_tables import Hardware
from meshd.core.storage import KEEP_ALL, Retention
from meshd.orbits.sky import parse_duration
from meshd.orbits.sky.sky import Kind
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.bounds import DECLARED_SPEED_MAX, DECLARED_SPEED_MIN
from protocols.transfer_budget import PlannedLink, derive_memory_mb
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import NodeRules, Scenario
from sim.scenario.topology import Topology

GPU_MEMORY_MB = 81_920
"""Default memory of a simulated GPU, in mebibytes, which is that of NVIDIA's H100."""


class Storage(NamedTuple):
    """The size of one node's blob store, and the limits on what the node keeps."""

    blobs_max_bytes: int = 0
    """The capacity of the store, or 0 if it is unlimited."""
    file_retention: Retention = KEEP_ALL
    result_retention: Retention = KEEP_ALL

    def with_keys_of(self, table: NodeRules | Hardware) -> Storage:
        """Return this storage with the values that a table of a scenario sets."""
        return Storage(
            (table.blobs_max_mb or 0) << 20 or self.blobs_max_bytes,
            _retention(self.file_retention, table.files_max_age, table.files_max_mb),
            _retention(self.result_retention, table.results_max_age, table.results_max_mb),
        )


def _retention(before: Retention, age: str | UnsetType, size_mb: int | UnsetType) -> Retention:
    return Retention(
        parse_duration(age) if age else before.age_ns,
        size_mb << 20 if size_mb else before.size_bytes,
    )


class Computer(NamedTuple):
    """The computing capacity of one node."""

    slots: int
    memory_mb: int = 0
    """The memory that shards may reserve, in mebibytes, or 0 if it is unlimited."""
    speed: float = 1.0
    storage: Storage = Storage()
    labels: tuple[str, ...] = ()
    transfer_memory_mb: int | None = None
    """The memory budget for data in flight that the scenario sets, or None to derive it."""
    throughput_bps: float | None = None
    """The data rate for which a derived budget is sized at most, or None for any."""
    announces_condition: bool = False
    """Whether the node announces its charge, temperature and backlog, for placement rules."""
    gpus: int = 0
    gpu_memory_mb: int = GPU_MEMORY_MB

    def budget_mb(self, links: Iterable[PlannedLink]) -> int:
        """Return the memory budget for data in flight of a node with these planned links."""
        derived_mb = derive_memory_mb(links, self.throughput_bps, self.memory_mb)
        return self.transfer_memory_mb or derived_mb

    def work_policy(self, craft: Spacecraft | None = None) -> WorkPolicy:
        """Return the policy of a node whose owner has configured this size and speed.

        A node whose speed is beyond what an owner can declare gets the nearest valid value.
        """
        is_sized = self.memory_mb > 0
        return WorkPolicy(
            self.slots,
            craft=craft,
            memory_mb=self.memory_mb,
            is_memory_configured=is_sized,
            speed=min(max(self.speed, DECLARED_SPEED_MIN), DECLARED_SPEED_MAX),
            announces_condition=self.announces_condition,
            gpus=(self.gpu_memory_mb,) * self.gpus,
        )


def default_computer(node: NodeRules, kind: Kind) -> Computer:
    """Return the computer of a satellite or a station that no `[[hardware]]` table names."""
    slots = node.slots if kind == "satellite" else node.ground_slots
    announces = node.announce_condition
    return Computer(
        slots,
        node.memory_mb or 0,
        node.speed,
        Storage().with_keys_of(node),
        transfer_memory_mb=node.transfer_memory_mb or None,
        throughput_bps=node.throughput_bps or None,
        announces_condition=is_function_name(node.placement) if announces is UNSET else announces,
        gpus=(node.gpus or 0) if kind == "satellite" else 0,
        gpu_memory_mb=node.gpu_memory_mb or GPU_MEMORY_MB,
    )


def has_gpus(scenario: Scenario) -> bool:
    """Return whether `[node]` or a `[[hardware]]` table gives any node a GPU."""
    return bool(scenario.node.gpus) or any(table.gpus for table in scenario.hardware or ())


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
                before.storage.with_keys_of(table),
                before.labels if table.labels is UNSET else table.labels,
                table.transfer_memory_mb or before.transfer_memory_mb,
                table.throughput_bps or before.throughput_bps,
                before.announces_condition,
                before.gpus if table.gpus is UNSET else table.gpus,
                table.gpu_memory_mb or before.gpu_memory_mb,
            )
    return computers
