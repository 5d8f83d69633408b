"""API handlers that predict contacts, region coverage, routes and the forwarding table."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal, NamedTuple, TypeVar

import msgspec
import trio

from meshd.base.intake.places import name_of_place
from meshd.daemon.api.schema import (
    ContactsRequest,
    JsonObject,
    NearestSatellite,
    PredictedContact,
    PredictedContacts,
    RegionAnswer,
    RouteEnds,
    SatellitePass,
    TableAnswer,
    TableEntry,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.lattice_routes import LatticeRoutes
from meshd.daemon.planner import WINDOW_SMALL_NS, PlanSource
from meshd.host.adapters.sky_files import check_memory
from meshd.orbits.contacts import Contact, ContactPlan, build_plan
from meshd.orbits.contacts.explain import LinkGeometry
from meshd.orbits.contacts.plan_builder import NO_PLAN
from meshd.orbits.sky import Sky
from meshd.orbits.sky.ephemeris_identity import id_in
from meshd.orbits.sky.places import site_in
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.queries.answer import ROUTE_WINDOW_NS, link_json, links_span, predict_links, route_answer
from meshd.queries.explain import why_no_route
from meshd.queries.query import RouteQuery, answer_instant, answer_timeline
from meshd.queries.region import RegionQuery, region_coverage
from meshd.routing.overlay import EMPTY, without_failures
from meshd.routing.own_rule import rule_of
from meshd.routing.router import Prediction
from meshd.routing.table import VALID_NS, ForwardingTable, TableRequest
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Instant, NodeId

MEMORY_SHARE = 0.25
"""Largest fraction of the machine's memory that one query may need, so it cannot kill the
daemon.
"""

QUERY_TIMEOUT_S = 120.0
"""Timeout for a route query that is computed in a thread.

A search can take this long when stale elements scatter a constellation, which creates many paths of
nearly equal delay.
"""


T = TypeVar("T")


class PlanView(NamedTuple):
    """The contact plan prepared for one query, with the site indices of the query's endpoints."""

    plan: ContactPlan
    source: PlanSource | None
    sites: tuple[int, ...]
    basis: Literal["plan", "members"]
    """"members" if the plan is limited to live nodes and links, or "plan" if it has all sites."""

    @property
    def sky(self) -> Sky | None:
        """The constellation that the plan was computed from, or None if it is unknown."""
        return self.source.sky if self.source else None

    def geometry_at(self, at: Instant) -> LinkGeometry | None:
        """Return the link geometry at an instant, or None if the constellation is unknown."""
        return LinkGeometry.of(self.source.sky, self.source.policy, at) if self.source else None


class RoutesApi:
    """The handlers for contact, region and route queries.

    They use the node's current contact plan if it covers the queried time, and otherwise build a
    plan in a thread. In a lattice, `LatticeRoutes` answers instead.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._names = context.names
        self._site = context.site
        self._node = context.node
        self._source = context.plan_source
        self._lattice = LatticeRoutes(context, context.lattice) if context.lattice else None
        self._building = trio.Lock()
        """A lock that allows one heavy computation at a time, as each needs a core and
        much memory.
        """

    # --- contacts -------------------------------------------------------------------------------

    async def contacts(self, request: ContactsRequest) -> PredictedContacts:
        """List the predicted contacts of a node (by default this one) that overlap a time span."""
        now = self._clock.now()
        begin = parse_time(request.start, now) if request.start else now
        end = begin + links_span(request.span)
        site_name = self._site_name(request.node)
        if self._lattice is not None:
            links = await self._lattice.contacts(site_name, (begin, end), now)
        elif self._source is not None and end - begin > WINDOW_SMALL_NS:
            links = await self._far_contacts(self._source, site_name, (begin, end), now)
        else:
            plan = await self._plan(begin, end)
            site = plan.index_of(site_name)
            links = [
                self._contact(plan, site, contact, max(contact.begin, begin), now)
                for contact in plan.contacts_of(site)
                if contact.begin < end and contact.finish > begin
            ]
        return PredictedContacts(
            node=site_name, start=format_time(begin), until=format_time(end), links=links
        )

    async def _far_contacts(
        self, source: PlanSource, name: str, span: tuple[Instant, Instant], now: Instant
    ) -> list[PredictedContact]:
        """Predict one site's contacts over a span that is too long for a full contact plan."""
        async with self._building:
            source = await trio.to_thread.run_sync(source.over, *span)
            revise = self._node.router.outages.applied_to
            rows = await trio.to_thread.run_sync(
                predict_links, source.sky, source.policy, name, span, _check_cancelled, revise
            )
        return [PredictedContact(**link_json(row, name, format_time(now))) for row in rows]

    def _site_name(self, node: str | None) -> str:
        if node is None:
            if not self._site:
                message = "this node has no orbit and no city: name a site of the sky"
                raise NotFound("no-site", message)
            return self._site
        try:
            site = self._names.site_of(self._names.find(node))
        except NotFound:
            if self._source is None:
                raise
            return self._source.sky.names[site_in(self._source.sky, node)]
        if not site:
            raise NotFound("no-site", f"{node} has no orbit and no city, so no predicted contacts")
        return site

    def _contact(
        self, plan: ContactPlan, site: int, contact: Contact, at: Instant, now: Instant
    ) -> PredictedContact:
        router = self._node.router
        peer = contact.peer
        light = plan.light_time_ns(site, peer, at)
        node = router.node_at(peer) if plan is router.plan else None
        up = node is not None and self._node.neighbours.ready_link(node) is not None
        return PredictedContact(
            peer=plan.names[peer],
            node=node,
            begin=format_time(contact.begin),
            finish=format_time(contact.finish),
            duration_s=(contact.finish - contact.begin) / SECOND,
            range_km=round(light / SECOND * SPEED_OF_LIGHT_KM_S, 3),
            light_ms=round(light / MILLISECOND, 6),
            open=contact.begin <= now < contact.finish,
            up=up if plan.names[site] == self._site else None,
        )

    async def region(self, request: RegionQuery) -> RegionAnswer:
        """List the satellites that are over a region now and those that come next, with their
        nodes.

        Raises:
            NotFound: "no-sky" if this daemon has no constellation.
            MeshError: If the `RegionQuery` is invalid.
        """
        source = self._source
        now = self._clock.now()
        if source is None:
            raise NotFound("no-sky", "this daemon knows no orbits: start it with --constellation")
        async with self._building:
            source = await self._source_over(source, now, now + request.length())
            coverage = partial(region_coverage, source.sky, source.policy, request, now)
            answer = msgspec.convert(await trio.to_thread.run_sync(coverage), RegionAnswer)
        router = self._node.router
        rows: list[SatellitePass | NearestSatellite] = [*answer.now, *answer.next, *answer.nearest]
        for row in rows:
            row.node = router.node_named(row.satellite) if row.satellite else None
        return answer

    # --- routes ---------------------------------------------------------------------------------

    async def route(self, ends: RouteEnds, query: RouteQuery) -> JsonObject:
        """Predict the route between two nodes, or between two sites of the constellation.

        Between nodes, this is the route that the daemon would use for its own packets.

        Raises:
            MeshError: "no-route" if there is none; the message gives the physical reason.
        """
        query.check()
        now = self._clock.now()
        at = parse_time(query.at, now) if query.at else now
        if self._lattice is not None:
            if nodes := self._lattice.nodes_with_known_path(ends, query, at):
                return self._route_of_nodes(*nodes, at)
            return await self._lattice.route(ends, query, at, _check_cancelled)
        if not query.is_simple:
            return await self._answer_query(ends, at, query)
        plan = self._node.router.plan
        try:
            source, target = map(self._names.find, (ends.source, ends.target))
        except NotFound as unknown:
            return await self._route_of_sites(ends.source, ends.target, at, unknown)
        if plan is None or plan.start <= at < plan.end:
            return self._route_of_nodes(source, target, at)
        sites = [self._names.site_of(node) for node in (source, target)]
        if not all(sites):
            message = "routes over standing links are known only for the present: omit the time"
            raise InputError("bad-time", message)
        return await self._route_of_sites(sites[0], sites[1], at, None)

    async def _answer_query(self, ends: RouteEnds, at: Instant, query: RouteQuery) -> JsonObject:
        """Answer a route query that asks for more than the fastest path, such as a timeline."""
        window = at, at + query.window_ns()

        def answer(view: PlanView) -> JsonObject:
            plan = view.plan
            (a, b) = view.sites
            geometry_at = view.geometry_at
            if query.timeline:
                found = answer_timeline(plan, (a, b), window, query, geometry_at, _check_cancelled)
                return found.answer | {"basis": view.basis}
            return answer_instant(plan, (a, b), at, query, geometry_at) | {"basis": view.basis}

        return await self.with_plan(window, (ends.source, ends.target), answer)

    async def with_plan(
        self, window: tuple[Instant, Instant], ends: Sequence[str], answer: Callable[[PlanView], T]
    ) -> T:
        """Call `answer` in a thread with a contact plan that covers `window`, and return its
        result.

        If every endpoint is a running member of the mesh, the plan is restricted to sites that have
        a node and to links that have not failed.

        Args:
            window: The start and end of the time span.
            ends: The query's endpoints, as node or site names.
            answer: Computes the result from the plan.

        Raises:
            MeshError: "time-out" if there is no result within `QUERY_TIMEOUT_S`.
        """
        router = self._node.router
        source = await self._source_at(window[0])
        plan = await self._plan(*window)
        sites = tuple(self._site_at(plan, end) for end in ends)
        digest = source.sky.digest if source else plan.sky_digest
        is_current = router.plan is not None and digest == router.plan.sky_digest
        members = is_current and None not in map(router.node_at, sites)
        overlay = router.overlay if members else EMPTY
        now = self._clock.now()

        def work() -> T:
            usable = without_failures(plan, overlay, now) if sites else plan
            return answer(PlanView(usable, source, sites, "members" if members else "plan"))

        with trio.move_on_after(QUERY_TIMEOUT_S):
            async with self._building:
                return await trio.to_thread.run_sync(work)
        raise MeshError(
            "time-out", f"no answer within {QUERY_TIMEOUT_S:g} s: ask for a shorter timeline"
        )

    def _site_at(self, plan: ContactPlan, text: str) -> int:
        """Resolve a node name or site name to the index of a site in `plan`."""
        try:
            return self._index(plan, text)
        except NotFound:
            node = self._names.find(text)
            message = f"{self._names.name_of(node)} has no orbit and no city: over standing links "
            message += "only the current best route is known; omit the other options"
            raise InputError("no-site", message) from None

    async def _route_of_sites(
        self, source: str, target: str, at: Instant, unknown: NotFound | None
    ) -> JsonObject:
        if self._source is None:
            assert unknown is not None
            raise unknown
        plan = await self._plan(at, at + ROUTE_WINDOW_NS)
        sites = self._index(plan, source), self._index(plan, target)
        return answer_instant(plan, sites, at, RouteQuery(), lambda at: None)

    def _index(self, plan: ContactPlan, text: str) -> int:
        if self._source is not None and name_of_place(text) != text:
            site_in(self._source.sky, text)
        try:
            return plan.index_of(name_of_place(text))
        except NotFound:
            if self._source is not None and id_in(text):
                with suppress(NotFound):
                    return plan.index_of(self._source.sky.names[self._source.sky.index_of(text)])
            return plan.index_of(self._names.site_of(self._names.find(text)))

    def _route_of_nodes(self, source: NodeId, target: NodeId, at: Instant) -> JsonObject:
        router = self._node.router
        name = self._names.name_of
        there = router.predict(source, target, at)
        back = router.predict(target, source, there.arrive) if there else None
        if there is None or back is None:
            raise MeshError("no-route", f"no route: {self._why_no_route(source, target, at)}")
        until = self._valid_until(there)
        return {
            "basis": "members",
            "from": name(source),
            "to": name(target),
            "at": format_time(at),
            "one_way_ms": round((there.arrive - at) / MILLISECOND, 6),
            "rtt_ms": round((back.arrive - at) / MILLISECOND, 6),
            "hops": len(there.hops),
            "path": [name(node) for node in there.path],
            "path_ids": list(there.path),
            "valid_until": format_time(until) if until is not None else None,
            "legs": [
                {
                    "from": name(node),
                    "to": name(leg.node),
                    "depart_ms": round((leg.depart - at) / MILLISECOND, 6),
                    "arrive_ms": round((leg.arrive - at) / MILLISECOND, 6),
                }
                for node, leg in zip(there.path, there.hops, strict=False)
            ],
        }

    def _valid_until(self, route: Prediction) -> Instant | None:
        """Return the earliest end of a contact on a route, or None if it uses only
        standing links.
        """
        if self._lattice is not None:
            return self._lattice.valid_until(route)
        router = self._node.router
        ends = []
        for node, leg in zip(route.path, route.hops, strict=False):
            a = router.site(node)
            b = router.site(leg.node)
            if router.plan is not None and a is not None and b is not None:
                contact = router.plan.open_contact(a, b, leg.depart)
                ends += [contact.finish] if contact else []
        return min(ends, default=None)

    def _why_no_route(self, source: NodeId, target: NodeId, at: Instant) -> str:
        """Explain why there is no route between two members at the time `at`."""
        router = self._node.router
        name = self._names.name_of
        a = router.site(source)
        b = router.site(target)
        if router.plan is None or a is None or b is None:
            return f"no chain of links that are up joins {name(source)} and {name(target)}"
        if (rule := rule_of(router.plan)) is not None:
            there = rule.follow((a, b), at, router.overlay)
            return there.why or f"{rule.function} finds no return route"
        if route_answer(router.plan, a, b, at, horizon=1) is None:
            return why_no_route(router.plan, a, b, at)
        return f"every route from {name(source)} to {name(target)} crosses a node that is down"

    async def _plan(self, start: Instant, end: Instant) -> ContactPlan:
        """Return the node's current contact plan if it covers a span, or else build one that does.

        The plan uses the element updates that are in effect at the start of the span.
        """
        if self._lattice is not None:
            raise InputError("bad-policy", NO_PLAN)
        plan = self._node.router.plan
        source = await self._source_at(start)
        same_sky = plan is not None and (
            source is None or (plan.sky_digest, plan.policy_code) == source.ids
        )
        if self._source is not None and self._source.has_later_sets(start, end):
            same_sky = False
        if plan is not None and same_sky and plan.start <= start and end <= plan.end:
            return plan
        if self._source is None:
            message = "this daemon has no sky to predict from; start it with --constellation"
            raise NotFound("no-plan", message)
        async with self._building:
            source = await self._source_over(self._source, start, end)
            plan = await trio.to_thread.run_sync(build_plan, source.sky, source.policy, start, end)
        return self._node.router.outages.applied_to(plan)

    async def _source_over(self, source: PlanSource, start: Instant, end: Instant) -> PlanSource:
        if self._lattice is None:
            check_memory(source.sky.n_sites, end - start, MEMORY_SHARE)
        return await trio.to_thread.run_sync(source.over, start, end)

    async def _source_at(self, at: Instant) -> PlanSource | None:
        source = self._source
        return None if source is None else await trio.to_thread.run_sync(source.at, at)


def _check_cancelled(progress: float) -> None:
    """Abort the calling worker thread if its request was cancelled; used as a progress callback."""
    trio.from_thread.check_cancelled()


class ForwardingTableCache:
    """A cache of this node's next hop to every other node, computed in a thread on demand.

    The table is recomputed only when it is requested and either the links have changed or it has
    expired, so it costs nothing while nobody reads it.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._names = context.names
        self._router = context.node.router
        self._is_in_lattice = context.lattice is not None
        self._newest: tuple[TableRequest, ForwardingTable] | None = None
        self._working = trio.Lock()

    async def table(self) -> TableAnswer:
        """Return the current forwarding table, sorted by destination name."""
        if self._is_in_lattice:
            message = (
                "a daemon in a lattice has no forwarding table, because each packet carries its "
                "own path: use meshd route FROM TO"
            )
            raise NotFound("no-plan", message)
        table = await self._current()
        name = self._names.name_of
        entries = [
            TableEntry(
                to=name(entry.destination),
                node=entry.destination,
                next=name(entry.node),
                next_node=entry.node,
                hold_until=format_time(entry.depart),
                hold_ms=round((entry.depart - table.at) / MILLISECOND, 6),
                arrive=format_time(entry.arrive),
                one_way_ms=round((entry.arrive - table.at) / MILLISECOND, 6),
                hops=entry.hops,
            )
            for entry in table.entries
        ]
        return TableAnswer(
            node=table.node,
            name=name(table.node),
            at=format_time(table.at),
            valid_until=format_time(table.at + VALID_NS),
            entries=sorted(entries, key=lambda entry: (entry.to, entry.node)),
            unreachable=sorted(map(name, table.unreachable)),
        )

    async def _current(self) -> ForwardingTable:
        async with self._working:
            now = self._clock.now()
            request = self._router.table_request()
            if self._newest is not None:
                known, table = self._newest
                if request.same_as(known) and table.at <= now < table.at + VALID_NS:
                    return table
            table = await trio.to_thread.run_sync(request.table, now)
            self._newest = request, table
            return table
