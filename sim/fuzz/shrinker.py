"""Test-case minimisation: finds a smaller, shorter scenario that violates the same invariant."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
from msgspec import UNSET

from meshd.orbits.sky import parse_duration
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.fuzz.seed_run import run_scenario
from sim.scenario.actions import Destroy, PublishSky, Revoke, Start
from sim.scenario.files import check_scenario
from sim.scenario.input_files import unused_inline_files
from sim.scenario.node_selection import as_names, link_ends
from sim.scenario.schema import LetterFlow, PacketFlow, Scenario, Truth

LISTS = ("timeline", "jobs", "packets", "letters")
"""The list fields of a scenario from which the shrinker tries to remove items."""

FLOWS = ("packets", "letters")
"""The list fields of a scenario whose items have a `count` that the shrinker tries to halve."""
TRIES_MAX = 2_000
"""Maximum number of candidate scenarios that one shrinking session runs."""


@dataclass(slots=True)
class Shrinker:
    """A greedy minimiser in the style of delta debugging, for a scenario that fails.

    It tries smaller scenarios, and keeps each one that violates the same invariant.
    """

    scenario: Scenario
    seed: int
    invariant: str
    folder: Path = Path()
    report_step: Callable[[str], object] = str
    """A progress callback, called with a description of each successful reduction."""
    tries: int = 0

    def run(self) -> Scenario:
        """Shrink until nothing more can be removed or `TRIES_MAX` is reached; return the result."""
        before = -1
        while before != _size(self.scenario) and self.tries < TRIES_MAX:
            before = _size(self.scenario)
            for field in LISTS:
                self._fewer(field)
            self._fewer_errors()
            self._faster_links()
            self._without_late_joiners()
            self._fewer_members()
            self._fewer_edges()
            for field in FLOWS:
                self._fewer_of_each(field)
            self._shorter()
        return _without_unused_files(self.scenario)

    def fails(self, scenario: Scenario) -> bool:
        """Run a candidate scenario, and return whether it violates the same invariant.

        An invalid scenario does not count. Nor does one with more connected components than the
        current scenario, because undeliverable traffic causes violations that hide the real one.
        """
        if count_components(scenario) > count_components(self.scenario):
            return False
        if _never_started(scenario) - _never_started(self.scenario):
            return False
        self.tries += 1
        try:
            check_scenario(scenario)
            return run_scenario(scenario, self.seed, self.folder).violated == self.invariant
        except MeshError:
            return False

    def _keep(self, smaller: Scenario, what: str) -> bool:
        if self.tries >= TRIES_MAX or not self.fails(smaller):
            return False
        self.scenario = smaller
        self.report_step(f"{what}: {_describe(smaller)}")
        return True

    def _fewer(self, field: str) -> None:
        """Try to remove items from one of the scenario's lists."""
        remove_ranges(
            getattr(self.scenario, field),
            lambda left: self._keep(_with(self.scenario, **{field: left}), f"fewer {field}"),
        )

    def _fewer_errors(self) -> None:
        """Try to remove the `[truth]` table, or else each of its keys."""
        if not self.scenario.truth or self._keep(_with(self.scenario, truth=UNSET), "no [truth]"):
            return
        for key in _truth_keys(self.scenario):
            truth = msgspec.structs.replace(self.scenario.truth, **{key: getattr(Truth(), key)})
            self._keep(_with(self.scenario, truth=truth), f"without truth.{key}")

    def _faster_links(self) -> None:
        """Try to give all links their default rates, or else those of each pair of members."""
        for pairs in (_edges(self.scenario), *([pair] for pair in _edges(self.scenario))):
            faster = _without_rates(self.scenario, pairs)
            if faster != self.scenario:
                self._keep(faster, "faster links")
        rates = {"uplink_rate_bps": UNSET, "downlink_rate_bps": UNSET}
        link = msgspec.structs.replace(self.scenario.link, isl_rate_bps=None, **rates)
        if link != self.scenario.link:
            self._keep(_with(self.scenario, link=link), "faster links")

    def _without_late_joiners(self) -> None:
        if self.scenario.node.asleep:
            node = msgspec.structs.replace(self.scenario.node, asleep=())
            timeline = tuple(a for a in self.scenario.timeline if not isinstance(a, Start))
            self._keep(_with(self.scenario, node=node, timeline=timeline), "no late joiners")

    def _fewer_members(self) -> None:
        for name in self.scenario.members:
            if len(self.scenario.members) > 1:
                self._keep(without_member(self.scenario, name), f"without {name}")

    def _fewer_edges(self) -> None:
        """Try to remove each edge with all its contacts.

        Removing a single contact would lengthen a gap, and so add a new fault.
        """
        for pair in _edges(self.scenario):
            left = {
                field: tuple(
                    each for each in getattr(self.scenario, field) if {*each.between} != {*pair}
                )
                for field in ("contacts", "cables")
            }
            self._keep(_with(self.scenario, **left), "fewer edges")

    def _fewer_of_each(self, field: str) -> None:
        for index, flow in enumerate(getattr(self.scenario, field)):
            count = flow.count // 2
            while count >= 1 and flow.count > 1:
                flows = list(getattr(self.scenario, field))
                flows[index] = msgspec.structs.replace(flow, count=count)
                smaller = _with(self.scenario, **{field: tuple(flows)})
                if not self._keep(smaller, f"fewer {field}"):
                    break
                flow = flows[index]
                count = count // 2

    def _shorter(self) -> None:
        any(self._keep(smaller, "shorter") for smaller in _shorter_ones(self.scenario))


def remove_ranges[T](items: Sequence[T], accept: Callable[[Sequence[T]], bool]) -> None:
    """Try to remove ranges of items: all, then halves, and so on down to single ones.

    `accept` is called with the remaining items, and returns whether the search goes on from them.
    """
    size = len(items)
    while size:
        size = min(size, len(items))
        at = 0
        while at < len(items):
            left = (*items[:at], *items[at + size :])
            if accept(left):
                items = left
            else:
                at += size
        size //= 2


def without_member(scenario: Scenario, name: str) -> Scenario:
    """Return the scenario without a member, and without the links, work and faults that need it."""
    timeline = []
    for action in scenario.timeline:
        nodes = getattr(action, "nodes", None)
        ends = (getattr(action, field, None) for field in ("source", "destination", "sink"))
        if isinstance(nodes, tuple) and name in nodes:
            nodes = tuple(node for node in nodes if node != name)
            if not nodes:
                continue
            action = msgspec.structs.replace(action, nodes=nodes)
        elif name in (nodes, *link_ends(action), *ends):
            continue
        timeline.append(action)
    truth = scenario.truth
    if truth and isinstance(truth.nodes, tuple):
        truth = msgspec.structs.replace(truth, nodes=tuple(n for n in truth.nodes if n != name))
    return _with(
        scenario,
        members=tuple(member for member in scenario.members if member != name),
        contacts=tuple(window for window in scenario.contacts if name not in window.between),
        cables=tuple(cable for cable in scenario.cables if name not in cable.between),
        jobs=tuple(job for job in scenario.jobs if name not in (job.source, job.sink)),
        packets=_flows_without(scenario.packets, name),
        letters=_flows_without(scenario.letters, name),
        timeline=tuple(timeline),
        truth=truth,
        hardware=tuple(each for each in scenario.hardware or () if each.nodes != name) or UNSET,
        node=msgspec.structs.replace(
            scenario.node, asleep=tuple(n for n in as_names(scenario.node.asleep) if n != name)
        ),
    )


def _without_unused_files(scenario: Scenario) -> Scenario:
    """Return the scenario without the inline files of the versions that it no longer has."""
    unused = unused_inline_files(scenario)
    files = tuple(each for each in scenario.inline_files or () if each[0] not in unused)
    return _with(scenario, inline_files=files or UNSET)


def _without_rates(scenario: Scenario, pairs: list[tuple[str, str]]) -> Scenario:
    """Return the scenario with the default rates on the links between these pairs of members."""
    ends = set(map(frozenset, pairs))
    links = {
        field: tuple(
            msgspec.structs.replace(each, rate_bps=UNSET, back_rate_bps=UNSET)
            if frozenset(each.between) in ends
            else each
            for each in getattr(scenario, field)
        )
        for field in ("contacts", "cables")
    }
    return _with(scenario, **links)


def _flows_without[F: (PacketFlow, LetterFlow)](flows: tuple[F, ...], name: str) -> tuple[F, ...]:
    left = []
    for flow in flows:
        pairs = tuple(pair for pair in flow.pairs if name not in pair)
        if pairs or not flow.pairs:
            left.append(msgspec.structs.replace(flow, pairs=pairs))
    return tuple(left)


def count_components(scenario: Scenario) -> int:
    """Count the connected components that the members form in the end, by cables and contacts.

    Destroyed and revoked members do not count. One that never starts is a component of its own.
    """
    gone = _named_by(scenario, Destroy, Revoke)
    absent = gone | _never_started(scenario)
    part = {name: {name} for name in scenario.members if name not in gone}
    for a, b in _edges(scenario):
        if absent.isdisjoint((a, b)) and part[a] is not part[b]:
            part[a] |= part[b]
            part.update(dict.fromkeys(part[b], part[a]))
    return len({id(each) for each in part.values()})


def _never_started(scenario: Scenario) -> set[str]:
    return set(as_names(scenario.node.asleep)) - _named_by(scenario, Start)


def _named_by(scenario: Scenario, *kinds: type[Destroy | Revoke | Start]) -> set[str]:
    """Return the nodes that the timeline's actions of these kinds apply to."""
    actions = (action for action in scenario.timeline if isinstance(action, kinds))
    return {name for action in actions for name in as_names(action.nodes)}


def _edges(scenario: Scenario) -> list[tuple[str, str]]:
    """Return each pair of members that a cable or a contact joins, without duplicates."""
    pairs = [cable.between for cable in scenario.cables]
    pairs += [window.between for window in scenario.contacts]
    return list({tuple(sorted(pair)): pair for pair in pairs}.values())


def _shorter_ones(scenario: Scenario) -> Iterator[Scenario]:
    """Yield variants of a scenario that end soon after its last action, the shortest first.

    The recovery time `liveness.within` is kept, because a shorter one would test a stricter claim.
    """
    liveness = scenario.liveness
    last = max((parse_duration(a.at) for a in scenario.timeline), default=0)
    versions = (each for each in scenario.timeline if isinstance(each, PublishSky))
    last = max([last, *(parse_duration(each.effective or "0s") for each in versions)])
    for items in (scenario.packets, scenario.letters, scenario.jobs):
        last = max([last, *(parse_duration(item.at) for item in items)])
    for spare_s in (0, 5, 20):
        at = f"{last // SECOND + 1 + spare_s}s"
        if liveness is None:
            if parse_duration(at) < scenario.duration_ns:
                yield _with(scenario, duration=at)
            continue
        end = parse_duration(at) + parse_duration(liveness.within)
        if end < scenario.duration_ns:
            healed = msgspec.structs.replace(liveness, at=at)
            yield _with(scenario, duration=f"{end // SECOND}s", liveness=healed)


def _truth_keys(scenario: Scenario) -> list[str]:
    """Return the keys of a scenario's `[truth]` that differ from their defaults."""
    keys = msgspec.structs.asdict(scenario.truth or Truth())
    return [key for key, value in keys.items() if value != getattr(Truth(), key)]


def _with(scenario: Scenario, **changes: Any) -> Scenario:
    return msgspec.structs.replace(scenario, **changes)


def _size(scenario: Scenario) -> int:
    lists = (*LISTS, "members", "contacts", "cables")
    packets = sum(flow.count for flow in scenario.packets)
    letters = sum(flow.count for flow in scenario.letters)
    items = sum(len(getattr(scenario, field)) for field in lists) + len(_truth_keys(scenario))
    return items + packets + letters + scenario.duration_ns // SECOND


def _describe(scenario: Scenario) -> str:
    return (
        f"{len(scenario.members)} nodes, {len(scenario.timeline)} actions, "
        f"{len(scenario.packets) + len(scenario.letters)} flows, {len(scenario.jobs)} jobs, "
        f"{scenario.duration}"
    )
