"""Nodes and links of a finished run over time, from its timeline, samples and packets."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from meshd.contacts.plan import WHOLE, ContactPlan, plan_with_rows
from meshd.scene.schema import SceneLink, SceneNode, SceneState, ShardBar
from protocols.types import MILLISECOND, SECOND, Instant
from sim.outcomes.outcome import Outcome, TimelineEvent
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

STEPS_MAX = 300
"""Loads are shown in at most so many steps, faults at their instants."""


@dataclass(frozen=True, slots=True)
class Outages:
    """What the timeline has broken, by name."""

    down: frozenset[str] = frozenset()
    isolated: frozenset[str] = frozenset()
    cuts: frozenset[tuple[str, ...]] = frozenset()
    partitions: tuple[frozenset[str], ...] = ()

    def after(self, event: TimelineEvent) -> Outages:
        nodes = frozenset(event.nodes)
        pair = {tuple(sorted(event.nodes))}
        return {
            "kill": replace(self, down=self.down | nodes),
            **dict.fromkeys(("start", "restart"), replace(self, down=self.down - nodes)),
            "outage": replace(self, isolated=self.isolated | nodes),
            "restore": replace(self, isolated=self.isolated - nodes),
            "cut": replace(self, cuts=self.cuts | pair),
            "mend": replace(self, cuts=self.cuts - pair),
            "partition": replace(self, partitions=(*self.partitions, nodes)),
            "heal": Outages(self.down),
            "recover": Outages(),
        }.get(event.what, self)

    def state(self, name: str) -> str:
        return "down" if name in self.down else "cut off" if name in self.isolated else "alive"

    def side(self, name: str) -> int:
        return sum(1 << n % 30 for n, part in enumerate(self.partitions) if name in part)

    def applied(self, plan: ContactPlan, nodes: frozenset[str]) -> ContactPlan:
        """The contacts that work, between these nodes."""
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
    """From each instant at which they change, in order."""
    now = Outages(frozenset(select_nodes(outcome.nodes, scenario.node.asleep, "node.asleep")))
    changes = {outcome.start: now}
    for event in outcome.happened:
        if (after := now.after(event)) != now:
            now = changes[event.at] = after
    return changes


def states_of(
    scenario: Scenario,
    outcome: Outcome,
    topology: Topology,
    outages: dict[Instant, Outages],
    bars: list[ShardBar],
) -> Iterator[SceneState]:
    step = max(2 * SECOND, (outcome.finish - outcome.start) // STEPS_MAX)
    figures = _figures(outcome, step)
    traffic = _traffic(outcome, step)
    slots = {"satellite": scenario.node.slots, "ground": scenario.node.ground_slots}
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
        for name, kind in zip(topology.names, topology.kinds, strict=True):
            node = SceneNode(name, broken.state(name), slots=slots[kind], side=broken.side(name))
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
    """The first samples of each step."""
    first: dict[int, Instant] = {}
    figures: dict[Instant, dict[tuple[str, str], float]] = defaultdict(dict)
    for each in outcome.samples:
        if first.setdefault((each.at - outcome.start) // step, each.at) == each.at:
            digits = 2 if each.metric == "charge_share" else 0
            figures[each.at][each.metric, each.subject] = round(each.value, digits)
    return figures


def _traffic(outcome: Outcome, step: int) -> dict[int, Counter[tuple[str, ...]]]:
    """Bytes a second of delivered packets, by step and link."""
    traffic: dict[int, Counter[tuple[str, ...]]] = defaultdict(Counter)
    for packet in outcome.packets:
        rates = traffic[(packet.sent_at - outcome.start) // step]
        for pair in pairwise(packet.path):
            rates[tuple(sorted(pair))] += packet.size_bytes * SECOND // step
    return traffic
