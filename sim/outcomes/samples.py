"""Periodic measurements of nodes and links, from which metrics over time are computed.

`samples_of` turns a `Census` into samples, and `SampleLog` keeps those. `census_of` combines
`NodeSnapshot`s from several processes into a census. A simulator's is in `node_census.py`.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeAlias

import msgspec

from meshd.node.node import Node
from meshd.orbits.contacts import ContactPlan
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import Instant, NodeId, PacketId
from sim.outcomes.outcome import Sample
from sim.outcomes.recorder import packets_held_by

Pair: TypeAlias = tuple[str, str]
"""The names of the nodes at the two ends of a link."""


class Census(NamedTuple):
    """Statistics of a mesh's running nodes at one instant.

    The mappings are keyed by node name, and omit nodes whose count is zero.
    """

    alive: int
    links_planned: int
    links_up: int
    known_share: float
    held: Mapping[str, int]
    """Number of packets in each node's custody."""
    shards: Mapping[str, int]
    supplies: Mapping[str, tuple[float, float]]
    """State of charge (0 to 1) and temperature in kelvins of each solar-powered node."""
    learned_at: Instant = 0
    """The latest time at which a node learned of a node that it did not know."""


class NodeSnapshot(msgspec.Struct, frozen=True):
    """The state of one running node at one instant, as far as a `Census` needs it."""

    name: str
    node: NodeId
    packets_held: tuple[PacketId, ...]
    """Ids of the packets in this node's custody."""
    linked: frozenset[str]
    """Names of the neighbours planned for this instant to which this node has a ready link."""
    unknown_nodes: frozenset[NodeId]
    """The nodes of the mesh, running or not, that this node has not heard of."""
    shards: int
    """Number of shards whose lease this node holds."""
    learned_at: Instant
    """The latest time at which this node learned of a node that it did not know."""
    charge: float | None = None
    """State of charge of the node's battery, from 0 to 1; None on mains power."""
    temperature_k: float = 0.0


def planned_pairs(plan: ContactPlan | None, cables: Sequence[Pair], now: Instant) -> list[Pair]:
    """Return the links that should be up at `now`: the plan's open contacts, and all cables."""
    if plan is None:
        return list(cables)
    rows = plan.open_rows(now)
    ends = zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True)
    names = plan.names
    cabled = {*cables, *((b, a) for a, b in cables)}
    contacts = ((names[a], names[b]) for a, b in ends)
    return [*cables, *(pair for pair in contacts if pair not in cabled)]


def snapshot_nodes(
    nodes: Mapping[str, Node], planned: Sequence[Pair], ids: Mapping[str, NodeId], now: Instant
) -> Iterator[NodeSnapshot]:
    """Yield a snapshot of each node in `nodes`, which is keyed by name.

    Args:
        planned: The links that should be up, from `planned_pairs`.
        ids: The ids of all nodes of the mesh by name, including those in other processes.
    """
    linked: dict[str, list[str]] = {name: [] for name in nodes}
    for ends in planned:
        for here, there in (ends, ends[::-1]):
            if here in nodes and there in ids and nodes[here].neighbours.ready_link(ids[there]):
                linked[here].append(there)
    everyone = frozenset(ids.values())
    for name, node in nodes.items():
        yield NodeSnapshot(
            name=name,
            node=node.config.node,
            packets_held=packets_held_by(node),
            linked=frozenset(linked[name]),
            unknown_nodes=node.cluster.directory.unknown_among(everyone) - {node.config.node},
            shards=len(node.scheduler.runner.view()),
            learned_at=node.cluster.directory.grew_at,
            **_supply(node, now),
        )


def _supply(node: Node, now: Instant) -> dict[str, float]:
    supply = node.scheduler.runner.supply
    if not isinstance(supply, SolarSupply):
        return {}
    charge, temperature_k = charge_and_temperature(supply, now)
    return {"charge": charge, "temperature_k": temperature_k}


def charge_and_temperature(supply: SolarSupply, now: Instant) -> tuple[float, float]:
    """Return a spacecraft's state of charge, from 0 to 1, and its temperature in kelvins."""
    state = supply.view(now)
    return state.charge_j / supply.craft.battery_j, state.temperature_k


def census_of(snapshots: Sequence[NodeSnapshot], planned: Sequence[Pair]) -> Census:
    """Combine the snapshots of all running nodes into a census of the mesh."""
    return Census(
        len(snapshots),
        *count_links({snapshot.name: snapshot for snapshot in snapshots}, planned),
        known_share({snapshot.node: snapshot.unknown_nodes for snapshot in snapshots}),
        held={each.name: len(each.packets_held) for each in snapshots if each.packets_held},
        shards={each.name: each.shards for each in snapshots if each.shards},
        supplies={
            each.name: (each.charge, each.temperature_k)
            for each in snapshots
            if each.charge is not None
        },
        learned_at=max((each.learned_at for each in snapshots), default=0),
    )


def samples_of(census: Census, now: Instant) -> Iterator[Sample]:
    """Yield the samples of a census.

    The mesh-wide samples are:

    - `alive`: the number of running nodes
    - `links_planned`, `links_up`: the contacts and cables of running nodes, and those that are up
    - `held`, `held_max`: the packets in custody, in total and at the fullest node
    - `known_share`: the fraction of ordered pairs of running nodes in which one knows the other
    - `shards_held`: the shards leased to nodes
    - `charge_share_least`, `temperature_c_most`: the extremes among solar-powered nodes

    `held` and `shards_held` are also given for each node where they are not 0. Each solar-powered
    node has a `charge_share` and a `temperature_c`.
    """
    yield Sample(now, "alive", "", census.alive)
    yield Sample(now, "links_planned", "", census.links_planned)
    yield Sample(now, "links_up", "", census.links_up)
    yield Sample(now, "held", "", sum(census.held.values()))
    yield Sample(now, "held_max", "", max(census.held.values(), default=0))
    yield Sample(now, "known_share", "", census.known_share)
    yield Sample(now, "shards_held", "", sum(census.shards.values()))
    for metric, counts in (("held", census.held), ("shards_held", census.shards)):
        yield from (Sample(now, metric, name, count) for name, count in counts.items())
    if census.supplies:
        charges = {name: charge for name, (charge, _) in census.supplies.items()}
        heats = {name: kelvins - ZERO_CELSIUS_K for name, (_, kelvins) in census.supplies.items()}
        yield Sample(now, "charge_share_least", "", min(charges.values()))
        yield Sample(now, "temperature_c_most", "", max(heats.values()))
        yield from [Sample(now, "charge_share", name, value) for name, value in charges.items()]
        yield from [Sample(now, "temperature_c", name, value) for name, value in heats.items()]


def count_links(snapshots: Mapping[str, NodeSnapshot], pairs: Sequence[Pair]) -> tuple[int, int]:
    """Count the `pairs` whose nodes both run, and those of them that are ready at both ends."""
    planned = up = 0
    for a, b in pairs:
        near = snapshots.get(a)
        far = snapshots.get(b)
        if near is None or far is None:
            continue
        planned += 1
        up += far.name in near.linked and near.name in far.linked
    return planned, up


def known_share(unknown: Mapping[NodeId, frozenset[NodeId]]) -> float:
    """Return the mean fraction of the other running nodes that a running node knows, from 0 to 1.

    Args:
        unknown: For each running node, the nodes that it has not heard of.
    """
    alive = frozenset(unknown)
    pairs = len(unknown) * (len(unknown) - 1)
    if not pairs:
        return 1.0
    return 1.0 - sum(len(nodes & alive) for nodes in unknown.values() if nodes) / pairs


class SampleLog:
    """The samples of a run in time order, with an extra one when all nodes first know each other.

    The driver passes it a census at each sampling time, and before it starts or stops a node.
    """

    def __init__(self, start: Instant) -> None:
        self.samples: list[Sample] = []
        self.awaits_convergence = True
        """Whether the running nodes have never all known each other yet."""
        self._observed_at = start
        self._latest = slice(0, 0)
        """The position in `samples` of the latest census."""

    def observe(self, census: Census, now: Instant) -> None:
        """Record when the nodes first knew each other, if that was since the previous census."""
        if self.awaits_convergence and census.alive and not census.known_share < 1:
            self.awaits_convergence = False
            known_at = min(max(self._observed_at, census.learned_at), now)
            if census.known_share == 1 and self.samples:
                self.samples.append(Sample(known_at, "known_share", "", 1.0))
        self._observed_at = now

    def add(self, census: Census, now: Instant) -> None:
        """Add the samples of a census. They replace those of a census at the same instant."""
        if self._latest.stop and self.samples[self._latest.start].at == now:
            del self.samples[self._latest]
        self.observe(census, now)
        begin = len(self.samples)
        self.samples += samples_of(census, now)
        self._latest = slice(begin, len(self.samples))
