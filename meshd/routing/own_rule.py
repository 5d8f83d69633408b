"""Routing by a function of the user: `def rule(view, here, destination) -> site | path | None`.

`RoutingView` is what it sees. `OwnRule.decide` asks it for one node, `OwnRule.follow` goes the way
of a packet from site to site. A next hop is asked for at every node. A path travels with the
packet, and a relay asks again only where its next link is not open.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from meshd.contacts.plan import Contact, ContactPlan
from meshd.contacts.policies.own import is_site
from meshd.contacts.trajectory import FloatArray
from meshd.intake.functions import UserFunction
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival_at, transmission_ns
from meshd.routing.overlay import EMPTY, Overlay
from meshd.sky.frames import latitudes_deg
from meshd.sky.timescale import format_time
from protocols.bounds import HOP_LIMIT_MAX
from protocols.errors import InputError
from protocols.types import MINUTE, Duration, Instant

PARAMETERS = ("view", "here", "destination")

CHECKED_PAIRS = 4


@dataclass(frozen=True, eq=False)
class RoutingView:
    """What one node knows at an instant. Sites are numbered from 0 as in `names`."""

    _plan: ContactPlan
    _overlay: Overlay
    at: Instant
    _queued: Mapping[int, int] = field(default_factory=dict)
    sites_read: set[int] = field(default_factory=set)
    """Those whose links the rule has asked for: the state that it needs."""

    @property
    def names(self) -> tuple[str, ...]:
        return self._plan.names

    def is_station(self, site: int) -> bool:
        return self._plan.kinds[site] == "ground"

    def neighbours(self, site: int) -> dict[int, Duration]:
        """The light time to each site that it has a link with now."""
        self.sites_read.add(site)
        plan = self._plan
        at = self.at
        peers = (c.peer for c in plan.contacts_of(site) if c.begin <= at < c.finish)
        up = sorted(peer for peer in peers if self._is_up(site, peer))
        return {peer: plan.light_time_ns(site, peer, at) for peer in up}

    def contact(self, a: int, b: int) -> Contact | None:
        """The open or else the next contact of two sites, with `begin`, `finish` and `rate_bps`."""
        later = (c for c in self._plan.contacts_between(a, b) if c.finish > self.at)
        return next(later, None) if self._is_up(a, b) else None

    def queued_bytes(self, neighbour: int) -> int:
        """What this node holds for a neighbour: on its way, or waiting for the link."""
        return self._queued.get(neighbour, 0)

    @cached_property
    def positions(self) -> FloatArray:
        """Inertial, km, (sites, 3)."""
        return self._trajectory.positions_km(self.at)  # type: ignore[no-any-return]

    @cached_property
    def latitudes(self) -> FloatArray:
        """Geocentric, degrees."""
        return latitudes_deg(self.positions)

    def distance_km(self, a: int, b: int) -> float:
        """Along the straight line, even through the Earth."""
        return math.dist(*(self._trajectory.position_km(site, self.at) for site in (a, b)))

    def shortest_path(self, a: int, b: int, avoid: Iterable[int] = ()) -> list[int] | None:
        """The built-in path with both ends, around some sites: their numbers, or a mask of all."""
        self.sites_read.update(range(self._plan.n_sites))
        given = np.asarray(avoid if isinstance(avoid, np.ndarray) else list(avoid))
        sites = set((np.flatnonzero(given) if given.dtype == bool else given).tolist()) - {a, b}
        overlay = Overlay(self._overlay.absent | sites, self._overlay.dead)
        hops = earliest_arrival_at(self._plan, a, self.at, overlay, b).path(b)
        return [a, *(hop.node for hop in hops)] if hops or a == b else None

    @cached_property
    def graph(self) -> Any:
        """The links of now as a networkx Graph of sites; edges have `delay_ns`. Stations relay."""
        import networkx  # 0.2 s

        graph = networkx.Graph()
        for site in range(self._plan.n_sites):
            graph.add_node(site)
            links = ((site, peer, ns) for peer, ns in self.neighbours(site).items() if site < peer)
            graph.add_weighted_edges_from(links, "delay_ns")
        return graph

    @property
    def _trajectory(self) -> Any:
        if self._plan.trajectory is None:
            raise ValueError("this plan has contacts alone, and no positions")
        return self._plan.trajectory

    def _is_up(self, a: int, b: int) -> bool:
        absent = self._overlay.absent
        dead = self._overlay.dead
        return a not in absent and b not in absent and (min(a, b), max(a, b)) not in dead


class Decision(NamedTuple):
    """The next hop, and the path from there on that the packet takes along: often none."""

    hop: ArrivalHop
    path: tuple[int, ...]


class Journey(NamedTuple):
    """The hops of a packet; why it got no further, or ""; the most sites read for a decision."""

    hops: tuple[ArrivalHop, ...]
    why: str
    sites_read: int


class OwnRule:
    """The rule of a plan, freshly loaded. All methods raise InputError "bad-function"."""

    def __init__(self, plan: ContactPlan, function: UserFunction) -> None:
        self._plan = plan
        self.function = function
        self._call: Callable[[RoutingView, int, int], Any] = function.load(*PARAMETERS)

    def decide(
        self, view: RoutingView, ends: tuple[int, int], path: tuple[int, ...], size_bytes: int = 0
    ) -> Decision | None:
        """Where a packet goes that has come with a path; None while it has to wait."""
        here, destination = ends
        is_ours = len(path) > 1 and path[0] == here and is_site(path[1], self._plan.n_sites)
        contact = view.contact(here, path[1]) if is_ours else None
        if contact is None or contact.begin > view.at:
            path = self._ask(view, here, destination)
            contact = view.contact(here, path[1]) if path else None
        if contact is None:
            return None
        depart = max(view.at, contact.begin)
        sent = depart + transmission_ns(size_bytes, contact.rate_bps)
        arrive = sent + self._plan.light_time_ns(here, contact.peer, depart)
        return Decision(
            ArrivalHop(contact.peer, depart, arrive, False), path[1:] if path[2:] else ()
        )

    def follow(
        self, ends: tuple[int, int], at: Instant, overlay: Overlay = EMPTY, size_bytes: int = 0
    ) -> Journey:
        """The way of a lone packet. As in a forwarder, a link that has led back is dead for it."""
        (here, destination) = ends
        names = self._plan.names
        hops: list[ArrivalHop] = []
        path: tuple[int, ...] = ()
        left_by: dict[int, int] = {}
        read = 0
        why = ""
        while here != destination and not why:
            if here in left_by:
                link = min(here, left_by[here]), max(here, left_by[here])
                overlay = Overlay(overlay.absent, overlay.dead | {link})
            view = RoutingView(self._plan, overlay, at)
            decision = self.decide(view, (here, destination), path, size_bytes)
            read = max(read, len(view.sites_read))
            if decision is None or decision.hop.arrive >= self._plan.end:
                why = f"{self.function} has no next hop at {names[here]}"
            elif len(hops) == HOP_LIMIT_MAX:
                why = f"{self.function} is not there after {HOP_LIMIT_MAX} hops"
            else:
                hop, path = decision
                hops.append(hop)
                left_by[here] = hop.node
                here = hop.node
                at = hop.arrive
        return Journey(tuple(hops), why, read)

    def _ask(self, view: RoutingView, here: int, destination: int) -> tuple[int, ...]:
        """The answer as a path from here; empty for None."""
        plan = self._plan

        def when() -> str:
            return f"at {plan.names[here]} for {plan.names[destination]}, {format_time(view.at)}"

        with self.function.running(when):
            answer = self._call(view, here, destination)
            sites = list(answer) if isinstance(answer, Iterable) else [answer]
        if answer is None or not sites:
            return ()
        if not all(is_site(site, plan.n_sites) for site in sites):
            due = f"a site from 0 to {plan.n_sites - 1}, a list of sites, or None"
            raise self.function.error(f"returned {answer!r:.60} ({when()}); due is {due}")
        path = tuple(map(int, sites if sites[0] == here and sites[1:] else [here, *sites]))
        for a, b in pairwise(path):
            if not plan.contacts_between(a, b):
                step = f"from {plan.names[a]} to {plan.names[b]}"
                raise self.function.error(f"leads {step}, which have no link ({when()})")
        return path[: HOP_LIMIT_MAX + 1]


def rule_of(plan: ContactPlan | None) -> OwnRule | None:
    """The rule that all who share a plan share; None for the built-in one."""
    if plan is None or plan.routing is None:
        return None
    if "own rule" not in plan.cache:
        plan.cache["own rule"] = OwnRule(plan, plan.routing)
    rule: OwnRule = plan.cache["own rule"]
    return rule


def ruled_path(
    plan: ContactPlan | None, ends: tuple[int, int], at: Instant, overlay: Overlay, size_bytes: int
) -> tuple[ArrivalHop, ...] | None:
    """The hops of a packet that arrives. None also where the rule fails: forwarders report that."""
    with suppress(InputError):
        rule = rule_of(plan)
        assert rule is not None
        journey = rule.follow(ends, at, overlay, size_bytes)
        return None if journey.why else journey.hops
    return None


def check_rule(plan: ContactPlan) -> ContactPlan:
    """The same plan, if its rule answers some questions validly, and alike in any order."""
    if plan.routing is None:
        return plan
    last = range(plan.n_sites)[::-1]  # stations first
    sites = [*last[:2], *last[2 :: max(1, plan.n_sites // CHECKED_PAIRS)]]
    instants = plan.start, min(plan.start + MINUTE, (plan.start + plan.end) // 2)
    questions = [(ends, at) for at in instants for ends in pairwise(sites)]
    first, second = (OwnRule(plan, plan.routing) for _ in range(2))
    answers = [first.follow(*question).hops for question in questions]
    for question, hops in reversed(list(zip(questions, answers, strict=True))):
        if second.follow(*question).hops != hops:
            ends = " to ".join(plan.names[site] for site in question[0])
            rule = "it must depend on its arguments alone, not on chance, clocks or earlier calls"
            raise plan.routing.error(f"went another way from {ends} when asked again: {rule}")
    return plan
