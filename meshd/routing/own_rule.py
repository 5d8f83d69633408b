"""Routing by a user's function: `def rule(view, here, destination) -> site | path | None`.

The function sees the network through a `RoutingView`. `OwnRule.decide` makes one node's decision,
and `OwnRule.follow` traces a packet from site to site. If the function returns a next hop, it is
called again at every node. If it returns a path, the path travels with the packet (source routing),
and a relay calls the function only if the next link of the path is not open.

A rule may also be a class, of which each site has an instance that can learn (`rule_instance.py`).
Nobody can foresee what those instances will choose, so predictions use the built-in routing.
"""

import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import cycle, pairwise
from random import Random
from typing import Any, NamedTuple

import numpy as np

from meshd.base.distribution import require_parts
from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts.plan import WHOLE, Contact, ContactPlan
from meshd.orbits.contacts.policies.own import is_site
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky.frames import latitudes_deg
from meshd.orbits.sky.timescale import format_time
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival_at, transmission_ns
from meshd.routing.overlay import EMPTY, Overlay
from meshd.routing.rule_instance import PARAMETERS, HopReport, RuleInstance, loop_rescue_of
from meshd.routing.rule_packet import DROP, DROPPED, PacketView
from protocols.bounds import HOP_LIMIT_MAX
from protocols.errors import InputError
from protocols.priority import Priority
from protocols.types import MINUTE, Duration, Instant

CHECKED_PAIRS = 4
"""Approximate number of evenly spaced sites that `check_rule` adds to its trial routes."""

CHECKED_BYTES = 256
"""Size of the packets of `check_rule`, which is the default size of a scenario's test packets."""


class PacketDroppedError(InputError):
    """A routing rule has dropped a test packet. Unlike "bad-function", this is no failure."""


@dataclass(frozen=True, eq=False)
class RoutingView:
    """The network as one node knows it at the instant `at`, passed to a user's routing rule.

    Sites are numbered from 0, in the order of `names`. When the rule chooses a hop, a drained site
    has no links unless it holds the packet or is its destination.
    """

    _plan: ContactPlan
    _overlay: Overlay
    at: Instant
    _queued: Mapping[int, int] = field(default_factory=dict)
    sites_read: set[int] = field(default_factory=set)
    """Sites whose links the rule has read, which measures how much network state it needs."""
    packet: PacketView | None = None
    """The packet about which the rule is asked, or None in a hook of a class."""

    @cached_property
    def planned(self) -> RoutingView:
        """The same view by the contact plan alone, as if no link or node had failed or drained.

        Only the sites at which this node knows of no node at all have no links.
        """
        plan = self._plan.cache.get(WHOLE, self._plan)
        vacant = self._overlay.vacant
        return replace(self, _plan=plan, _overlay=Overlay(vacant, vacant=vacant))

    @property
    def names(self) -> tuple[str, ...]:
        """The name of each site, indexed by site number."""
        return self._plan.names

    def is_station(self, site: int) -> bool:
        """Return whether a site is a ground station rather than a satellite."""
        return self._plan.kinds[site] == "ground"

    def neighbours(self, site: int) -> dict[int, Duration]:
        """Return the sites that `site` has a working link to now, each with its light time (ns)."""
        self.sites_read.add(site)
        plan = self._plan
        at = self.at
        peers = (contact.peer for contact in plan.contacts_of(site).open_at(at))
        up = sorted(peer for peer in peers if self._is_up(site, peer))
        return {peer: plan.light_time_ns(site, peer, at) for peer in up}

    def contact(self, a: int, b: int) -> Contact | None:
        """Return the current contact between two sites, or else their next one.

        A contact has `begin`, `finish` and `rate_bps`. The result is None if no contact is left,
        this node knows the link to be down, or either site has no live node. `planned.contact`
        ignores failures.
        """
        later = self._plan.contacts_between(a, b).ending_after(self.at)
        return next(later, None) if self._is_up(a, b) else None

    def queued_bytes(self, neighbour: int) -> int:
        """Return the bytes that this node holds for a neighbour, in flight or still queued."""
        return self._queued.get(neighbour, 0)

    @cached_property
    def positions(self) -> FloatArray:
        """Inertial positions of all sites in km, as an array of shape (sites, 3)."""
        return self._trajectory.positions_km(self.at)  # type: ignore[no-any-return]

    @cached_property
    def latitudes(self) -> FloatArray:
        """Geocentric latitude of each site, in degrees."""
        return latitudes_deg(self.positions)

    def distance_km(self, a: int, b: int) -> float:
        """Return the straight-line distance between two sites, even if it crosses the Earth."""
        return math.dist(*(self._trajectory.position_km(site, self.at) for site in (a, b)))

    def shortest_path(self, a: int, b: int, avoid: Iterable[int] = ()) -> list[int] | None:
        """Return the path from `a` to `b` that the built-in routing would choose, with both ends.

        Args:
            avoid: Sites to route around, as site numbers or as a boolean mask over all sites.

        Returns:
            The sites of the earliest-arrival path, or None if there is no path.
        """
        self.sites_read.update(range(self._plan.n_sites))
        given = np.asarray(avoid if isinstance(avoid, np.ndarray) else list(avoid))
        sites = set((np.flatnonzero(given) if given.dtype == bool else given).tolist()) - {a, b}
        overlay = replace(self._overlay, absent=self._overlay.absent | sites, standing={})
        hops = earliest_arrival_at(self._plan, a, self.at, overlay, b).path(b)
        return [a, *(hop.node for hop in hops)] if hops or a == b else None

    @cached_property
    def graph(self) -> Any:
        """The links that are open now, as a networkx Graph whose edges have a `delay_ns`.

        Unlike the built-in routing, searches in this graph may use ground stations as relays.
        """
        import networkx  # imported late because it takes 0.2 s

        graph = networkx.Graph()
        for site in range(self._plan.n_sites):
            graph.add_node(site)
            links = ((site, peer, ns) for peer, ns in self.neighbours(site).items() if site < peer)
            graph.add_weighted_edges_from(links, "delay_ns")
        return graph

    @property
    def _trajectory(self) -> Any:
        if self._plan.trajectory is None:
            raise ValueError("this plan has only contacts, no positions")
        return self._plan.trajectory

    def _is_up(self, a: int, b: int) -> bool:
        absent = self._overlay.absent
        dead = self._overlay.dead
        return a not in absent and b not in absent and (min(a, b), max(a, b)) not in dead


class Decision(NamedTuple):
    """A routing rule's choice for a packet at one node."""

    hop: ArrivalHop
    path: tuple[int, ...]
    """The source route that the packet carries, starting at the next hop. Often empty."""


class Journey(NamedTuple):
    """The result of tracing one packet through the network under a user's routing rule."""

    hops: tuple[ArrivalHop, ...]
    why: str
    """The reason why the packet got no further, or "" if it arrived."""
    sites_read: int
    """The largest number of sites whose links the rule read for a single decision."""


class OwnRule:
    """A freshly loaded copy of a user's routing rule, bound to one contact plan.

    All methods raise InputError "bad-function" if the user's code fails or returns an invalid
    value.

    Args:
        seed: The seed from which, with a site's name, the generator of its instance is derived.
    """

    def __init__(self, plan: ContactPlan, function: UserFunction, seed: int = 0) -> None:
        self._plan = plan
        self.function = function
        self._seed = seed
        self._call: Callable[[RoutingView, int, int], Any] | None = None
        """The user's function, or None if the rule is a class."""
        if not function.is_class:
            self._call = function.load_factory(*PARAMETERS)(Random(seed))
        self._instances: dict[int, RuleInstance] = {}
        self._announced_at: Instant | None = None

    def instance(self, site: int) -> RuleInstance:
        """Return a site's instance of a rule that is a class, which is made on first use."""
        if site not in self._instances:
            rng = Random(f"{self._seed} {self._plan.names[site]}")
            self._instances[site] = RuleInstance(self.function, rng)
        return self._instances[site]

    def has_loop_rescue(self, site: int) -> bool:
        """Return whether a site rescues the test packets that return to it from their loops."""
        return loop_rescue_of(self.function, self._rule_at(site))

    def _rule_at(self, site: int) -> Callable[[RoutingView, int, int], Any]:
        return self.instance(site).choose if self._call is None else self._call

    def decide(
        self, view: RoutingView, ends: tuple[int, int], path: tuple[int, ...], size_bytes: int = 0
    ) -> Decision | None:
        """Choose the next hop of a packet, or return None if the packet has to wait.

        Args:
            ends: The current site and the packet's destination.
            path: The source route that the packet carries, possibly empty. It is followed without
                calling the rule if its next link is open.

        Raises:
            PacketDroppedError: The rule has dropped the packet, which is a test packet.
        """
        here, destination = ends
        if view._overlay.drained:
            view = replace(view, _overlay=view._overlay.between(here, destination))
        plan = view._plan  # A node's instance outlasts the plan for which it was made.
        is_ours = len(path) > 1 and path[0] == here and is_site(path[1], plan.n_sites)
        contact = view.contact(here, path[1]) if is_ours else None
        if contact is None or contact.begin > view.at:
            path = self._ask(view, here, destination)
            contact = view.contact(here, path[1]) if path else None
        if contact is None:
            return None
        depart = max(view.at, contact.begin)
        sent = depart + transmission_ns(size_bytes, contact.rate_bps)
        arrive = sent + plan.light_time_ns(here, contact.peer, depart)
        return Decision(
            ArrivalHop(contact.peer, depart, arrive, False), path[1:] if path[2:] else ()
        )

    def follow(
        self,
        ends: tuple[int, int],
        at: Instant,
        overlay: Overlay = EMPTY,
        size_bytes: int = 0,
        priority: Priority = Priority.INTERACTIVE,
        is_test: bool = True,
    ) -> Journey:
        """Trace one packet from `ends[0]` to `ends[1]` through an otherwise idle network.

        If the packet returns to a site, the link by which it last left that site is marked dead for
        it, as a forwarder would do. The instances of a class learn from each hop.
        """
        (here, destination) = ends
        names = self._plan.names
        hops: list[ArrivalHop] = []
        path: tuple[int, ...] = ()
        sent_at = at
        packet = PacketView(here, size_bytes, priority.name.lower(), 0, 0, is_test)
        left_by: dict[int, int] = {}
        read = 0
        why = ""
        while here != destination and not why:
            if here in left_by and (not is_test or self.has_loop_rescue(here)):
                link = min(here, left_by[here]), max(here, left_by[here])
                overlay = overlay.with_dead([link])
            packet = packet._replace(age_ns=at - sent_at, hops=len(hops))
            view = RoutingView(self._plan, overlay, at, packet=packet)
            try:
                decision = self.decide(view, (here, destination), path, size_bytes)
            except PacketDroppedError as dropped:
                decision = None
                why = dropped.message
            read = max(read, len(view.sites_read))
            if decision is None or decision.hop.arrive >= self._plan.end:
                why = why or f"{self.function} has no next hop at {names[here]}"
            elif len(hops) == HOP_LIMIT_MAX:
                why = f"{self.function} has not reached the destination after {HOP_LIMIT_MAX} hops"
            else:
                hop, path = decision
                if self._call is None:
                    self._report(view, (here, destination), hop, size_bytes)
                hops.append(hop)
                left_by[here] = hop.node
                here = hop.node
                at = hop.arrive
        return Journey(tuple(hops), why, read)

    def exchange_announcements(
        self, until: Instant, sites: Sequence[int], overlay: Overlay = EMPTY
    ) -> None:
        """Let the instances at `sites` make the announcements that are due by `until`, if any.

        The first call makes one round. Of the rounds since the previous call, only the last
        `HOP_LIMIT_MAX` are made, which carry news along the longest path. Values arrive at once.
        """
        interval_ns = self.instance(sites[0]).announce_ns if self._call is None else None
        if interval_ns is None:
            return
        first = until if self._announced_at is None else self._announced_at + interval_ns
        for at in range(first, until + 1, interval_ns)[-HOP_LIMIT_MAX:]:
            view = RoutingView(self._plan, overlay, at)
            values = [
                (site, peer, self.instance(site).call("announce", view, site, peer))
                for site in sites
                for peer in view.neighbours(site)
            ]
            for site, peer, value in values:
                if value is not None:
                    self.instance(peer).call("on_announcement", view, peer, site, value)
            self._announced_at = at

    def _report(
        self, view: RoutingView, ends: tuple[int, int], hop: ArrivalHop, size_bytes: int
    ) -> None:
        """Call the hooks at both ends of a hop, as its acknowledgement would."""
        here, destination = ends
        later = RoutingView(self._plan, view._overlay, hop.arrive)
        reply = self.instance(hop.node).call("reply", later, hop.node, here, destination)
        report = HopReport(hop.node, destination, hop.arrive - hop.depart, 0, size_bytes, reply)
        self.instance(here).call("on_hop", later, here, report)

    def _ask(self, view: RoutingView, here: int, destination: int) -> tuple[int, ...]:
        """Call the user's function and validate its result.

        Returns:
            A path that starts at `here`, or () if the function returned None or no sites.
            A packet that the rule wants to drop, but may not, gets the built-in route.
        """
        plan = view._plan
        call = self._rule_at(here)

        def when() -> str:
            return f"at {plan.names[here]} for {plan.names[destination]}, {format_time(view.at)}"

        with self.function.running(when):
            answer = call(view, here, destination)
            sites = list(answer) if isinstance(answer, Iterable) else [answer]
        if isinstance(answer, str) and answer == DROP:
            if view.packet is not None and view.packet.is_test:
                where = plan.names[here]
                raise PacketDroppedError(DROPPED, f"{self.function} drops the packet at {where}")
            answer = sites = view.shortest_path(here, destination) or []
        if answer is None or not sites:
            return ()
        if not all(is_site(site, plan.n_sites) for site in sites):
            due = f"a site from 0 to {plan.n_sites - 1}, a list of sites, {DROP!r}, or None"
            raise self.function.error(f"returned {answer!r:.60} ({when()}); expected {due}")
        path = tuple(map(int, sites if sites[0] == here and sites[1:] else [here, *sites]))
        for a, b in pairwise(path):
            if not plan.contacts_between(a, b):
                step = f"returned a hop from {plan.names[a]} to {plan.names[b]}"
                raise self.function.error(f"{step}, which have no link ({when()})")
        return path[: HOP_LIMIT_MAX + 1]


def rule_of(plan: ContactPlan | None) -> OwnRule | None:
    """Return the user's routing rule of a plan, or None if the plan uses the built-in routing.

    The rule is loaded once and cached, so all nodes that share the plan share one module.

    Raises:
        InputError: "bad-function" if the rule is a class, whose paths cannot be computed.
    """
    if plan is None or plan.routing is None:
        return None
    if plan.routing.is_class:
        why = "is a class, which learns from packets, but this command only computes paths"
        advice = "use a function here, or try the class with meshsim grade or the heap driver"
        raise plan.routing.error(f"{why}: {advice}")
    if "own rule" not in plan.cache:
        plan.cache["own rule"] = OwnRule(plan, plan.routing)
    rule: OwnRule = plan.cache["own rule"]
    return rule


def prediction_note(plan: ContactPlan | None) -> dict[str, str]:
    """Return the key "note" for the answer to a query if the plan's rule is a class, or else {}."""
    if plan is None or plan.routing is None or not plan.routing.is_class:
        return {}
    reason = f"{plan.routing} is a class, whose choices depend on what each node has learned"
    return {"note": f"this is the built-in routing, and packets may go another way: {reason}"}


def ruled_path(
    plan: ContactPlan | None, ends: tuple[int, int], at: Instant, overlay: Overlay, size_bytes: int
) -> tuple[ArrivalHop, ...] | None:
    """Return the hops that a packet takes under the plan's user rule, or None if it never arrives.

    An error in the rule also gives None, because the forwarder reports such errors. If the rule is
    a class, the result is the built-in route, so that no prediction disturbs what it has learned.
    """
    with suppress(InputError):
        if plan is not None and plan.routing is not None and plan.routing.is_class:
            tree = earliest_arrival_at(plan, ends[0], at, overlay, ends[1], size_bytes)
            return None if tree.arrival(ends[1]) is None else tuple(tree.path(ends[1]))
        rule = rule_of(plan)
        assert rule is not None
        journey = rule.follow(ends, at, overlay, size_bytes, is_test=False)
        return None if journey.why else journey.hops
    return None


def check_rule(plan: ContactPlan, nodes: Collection[str] | None = None) -> ContactPlan:
    """Try the plan's routing rule, if it has one, on a few routes, and return the plan unchanged.

    Each route is tried with a test packet, and with a packet of the mesh itself, whose priority
    changes from route to route.

    Args:
        nodes: The names of the sites that will have a node, or None if any site may have one.

    Raises:
        InputError: "bad-function" if the rule fails, returns an invalid value, or gives different
            paths when a second copy is asked for the same routes. A function is asked in
            reverse order, and a class in the same order and with the same seed. The code is
            "missing-extra" if the rule needs a package that this installation lacks.
    """
    if plan.routing is None:
        return plan
    if re.search(r"(?m)^[^#\n]*\bview(\.planned)?\.graph\b", plan.routing.source):
        require_parts(str(plan.routing), "networkx")  # The trials may not reach that line.
    occupied = set(plan.names if nodes is None else nodes)
    vacant = frozenset(site for site, name in enumerate(plan.names) if name not in occupied)
    overlay = Overlay(vacant, vacant=vacant)
    last = [site for site in range(plan.n_sites) if site not in vacant][::-1]  # stations first
    sites = [*last[:2], *last[2 :: max(1, len(last) // CHECKED_PAIRS)]]
    if not sites:
        return plan
    instants = plan.start, min(plan.start + MINUTE, (plan.start + plan.end) // 2)
    routes = [(ends, at) for at in instants for ends in pairwise(sites)]
    questions = [
        (ends, at, overlay, CHECKED_BYTES, priority, is_test)
        for (ends, at), own_priority in zip(routes, cycle(Priority))
        for priority, is_test in ((Priority.INTERACTIVE, True), (own_priority, False))
    ]
    first = OwnRule(plan, plan.routing)
    first.has_loop_rescue(sites[0])  # An invalid value is refused now, not in the first loop.
    first.exchange_announcements(plan.start, sites, overlay)
    answered = [(question, first.follow(*question).hops) for question in questions]
    second = OwnRule(plan, plan.routing)  # Only the module that was loaded last is watched.
    second.exchange_announcements(plan.start, sites, overlay)
    for question, hops in answered if plan.routing.is_class else reversed(answered):
        if second.follow(*question).hops != hops:
            names = " to ".join(plan.names[site] for site in question[0])
            raise plan.routing.unrepeatable(f"chose another path from {names}")
    return plan
