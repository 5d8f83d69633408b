"""Reconstructs the state of nodes and links over a finished run, for the dashboard.

Faults come from the run's timeline, battery charge and temperature from its samples, and link
traffic from its packets.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from meshd.orbits.contacts.plan import WHOLE, ContactPlan, plan_with_rows
from meshd.queries.scene.schema import SceneLink, SceneNode, SceneState, ShardBar
from protocols.types import MILLISECOND, SECOND, Instant
from sim.outcomes.outcome import Outcome, TimelineEvent
from sim.scenario.hardware import computers_of
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.scenario.true_sky import TrueSky

STEPS_MAX = 300
"""Maximum number of time steps at which load is shown. Faults keep their exact times."""


@dataclass(frozen=True, slots=True)
class Outages:
    """The faults that a scenario's timeline has in effect at one moment, by node name."""

    down: frozenset[str] = frozenset()
    """Nodes that are not running."""
    isolated: frozenset[str] = frozenset()
    """Nodes that have lost all their links."""
    cuts: frozenset[tuple[str, ...]] = frozenset()
    """Links that are cut, each as a sorted pair of node names."""
    partitions: tuple[frozenset[str], ...] = ()
    """Groups of nodes that are each partitioned from the rest of the network."""
    asleep: frozenset[str] = frozenset()
    """Nodes that are down because they have never been started."""
    destroyed: frozenset[str] = frozenset()
    """Nodes that are down for good."""

    def after(self, event: TimelineEvent) -> Outages:
        """Return the faults that are in effect after a timeline event."""
        nodes = frozenset(event.nodes)
        pair = {tuple(sorted(event.nodes))}
        started = nodes - self.destroyed
        healed = Outages(self.down, asleep=self.asleep, destroyed=self.destroyed)
        others = tuple(group for group in self.partitions if group != nodes)
        return {
            "kill": replace(self, down=self.down | nodes),
            "destroy": replace(self, down=self.down | nodes, destroyed=self.destroyed | nodes),
            **dict.fromkeys(
                ("start", "restart", "wipe", "rollback", "restore-backup"),
                replace(self, down=self.down - started, asleep=self.asleep - started),
            ),
            "outage": replace(self, isolated=self.isolated | nodes),
            "restore": replace(self, isolated=self.isolated - nodes),
            "cut": replace(self, cuts=self.cuts | pair),
            "mend": replace(self, cuts=self.cuts - pair),
            "partition": replace(self, partitions=(*self.partitions, nodes)),
            "heal": replace(self, partitions=others) if nodes else healed,
            "recover": replace(healed, down=self.asleep | self.destroyed),
        }.get(event.what, self)

    def state(self, name: str) -> str:
        """Return a node's state for the dashboard: "down", "cut off" or "alive"."""
        return "down" if name in self.down else "cut off" if name in self.isolated else "alive"

    def side(self, name: str) -> int:
        """Return a bit mask of the partitions that contain a node. Only equal masks can link."""
        return sum(1 << n % 30 for n, part in enumerate(self.partitions) if name in part)

    def applied(self, plan: ContactPlan, nodes: frozenset[str]) -> ContactPlan:
        """Return the plan with only the contacts among `nodes` that these faults leave working."""
        alive = np.array([n in nodes and self.state(n) == "alive" for n in plan.names])
        side = np.array([self.side(name) for name in plan.names])
        works = alive[plan.a] & alive[plan.b] & (side[plan.a] == side[plan.b])
        for pair in sorted(self.cuts):
            a, b = sorted(map(plan.index_of, pair))
            works &= (plan.a != a) | (plan.b != b)
        rest = plan_with_rows(plan, np.flatnonzero(works))
        rest.cache[WHOLE] = plan
        return rest


def outages_of(scenario: Scenario, outcome: Outcome) -> dict[Instant, Outages]:
    """Return the faults in effect at the start and after each change, keyed by instant in order."""
    asleep = frozenset(select_nodes(outcome.nodes, scenario.node.asleep, "node.asleep"))
    now = Outages(asleep, asleep=asleep)
    changes = {outcome.start: now}
    for event in outcome.happened:
        if (after := now.after(event)) != now:
            now = changes[event.at] = after
    return changes


def with_absent_sites(
    outages: dict[Instant, Outages], true_sky: TrueSky, end: Instant
) -> dict[Instant, Outages]:
    """Return the outages, with each site down before it appears and after its retirement."""
    sites = frozenset(true_sky.union.names)
    faults = Outages()
    changes = {}
    for at in sorted({*outages, *(since for since, _ in true_sky.periods[1:] if since < end)}):
        faults = outages.get(at, faults)
        changes[at] = replace(faults, down=faults.down | sites.difference(true_sky.at(at).names))
    return changes


def states_of(
    scenario: Scenario,
    outcome: Outcome,
    topology: Topology,
    outages: dict[Instant, Outages],
    bars: list[ShardBar],
) -> Iterator[SceneState]:
    """Yield the dashboard's states in time order, each with only the changed nodes and links.

    Args:
        outages: The faults over time, as returned by `outages_of`.
        bars: The intervals during which nodes held shards.
    """
    step = max(2 * SECOND, (outcome.finish - outcome.start) // STEPS_MAX)
    figures = _figures(outcome, step)
    traffic = _traffic(outcome, step)
    computers = computers_of(scenario, topology)
    cables = {tuple(sorted((a, b))): 2 * light / MILLISECOND for a, b, light in topology.cables}
    nodes = dict[str, SceneNode]()
    links = dict[tuple[str, ...], SceneLink]()
    broken = Outages()
    known = dict[tuple[str, str], float]()
    changes = [(bar.held_s, bar.node, 1) for bar in bars]
    changes += [(bar.finished_s, bar.node, -1) for bar in bars if bar.finished_s is not None]
    changes = sorted(changes, reverse=True)
    held = Counter[str]()
    for at in sorted({*range(outcome.start, outcome.finish, step), *outages, *figures}):
        broken = outages.get(at, broken)
        known = figures.get(at, known)
        rates = traffic[(at - outcome.start) // step]
        state = SceneState(at / SECOND, [], [])
        while changes and changes[-1][0] <= at / SECOND:
            _, holder, change = changes.pop()
            held[holder] += change
        for name in topology.names:
            slots = computers[name].slots
            node = SceneNode(name, broken.state(name), slots=slots, side=broken.side(name))
            node.allocated = held[name]
            node.charge = known.get(("charge_share", name))
            node.temperature_c = known.get(("temperature_c", name))
            state.nodes += [node] * (node != nodes.get(name))
            nodes[name] = node
        for pair in sorted({*links, *cables, *rates, *broken.cuts}):
            link = SceneLink(
                pair[0], pair[1], pair in broken.cuts, pair in cables, cables.get(pair), rates[pair]
            )
            state.links += [link] * (link != links.get(pair))
            links[pair] = link
        yield state


def _figures(outcome: Outcome, step: int) -> dict[Instant, dict[tuple[str, str], float]]:
    """Return the first samples of each time step, keyed by instant and then by (metric,
    subject).
    """
    first: dict[int, Instant] = {}
    figures: dict[Instant, dict[tuple[str, str], float]] = defaultdict(dict)
    for each in outcome.samples:
        if first.setdefault((each.at - outcome.start) // step, each.at) == each.at:
            digits = 2 if each.metric == "charge_share" else 0
            figures[each.at][each.metric, each.subject] = round(each.value, digits)
    return figures


def _traffic(outcome: Outcome, step: int) -> dict[int, Counter[tuple[str, ...]]]:
    """Return each link's rate of delivered packets in bytes per second, for each time step."""
    traffic: dict[int, Counter[tuple[str, ...]]] = defaultdict(Counter)
    for packet in outcome.packets:
        rates = traffic[(packet.sent_at - outcome.start) // step]
        for pair in pairwise(packet.path):
            rates[tuple(sorted(pair))] += packet.size_bytes * SECOND // step
    return traffic
