"""`Predictions`, the one interface through which a daemon's handlers predict routes and capacity.

It prepares a `Predictor` from what the node knows, such as its outages and failures, and consults
it in a thread. `predictions_of` alone chooses between a contact plan and a lattice.
"""

import dataclasses
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import pairwise

import trio
from msgspec.structs import replace

from meshd.base.intake.places import name_of_place
from meshd.base.units import parse_bytes
from meshd.core import ZonesWanted
from meshd.daemon.api.schema import JsonObject, PredictedContact, RouteEnds
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import WINDOW_SMALL_NS, PlanSource
from meshd.daemon.standing_transfers import links_of, transfer_along
from meshd.host.adapters.sky_files import check_memory
from meshd.orbits.contacts import Contact, ContactPlan, build_plan
from meshd.orbits.contacts.interruptions import Interruption
from meshd.orbits.geometry import Geometry, PlanGeometry
from meshd.orbits.lattice import Avoid, Lattice
from meshd.orbits.lattice.search import NOTHING
from meshd.orbits.sky import Sky
from meshd.orbits.sky.ephemeris_identity import id_in
from meshd.orbits.sky.places import site_in
from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import link_json, predict_links, route_answer
from meshd.queries.job_start import site_in_sky
from meshd.queries.lattice_predictor import LOOKAHEAD_NS, LatticePredictor
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.predictor import Pair, Predictor
from meshd.queries.query import RouteQuery
from meshd.queries.region_capacity import Fleet, light_round_trips_ms
from meshd.queries.scene.known_loads import count_zones, zone_loads
from meshd.queries.scene.lattice import lattice_frame
from meshd.queries.scene.prediction import frame_of
from meshd.queries.scene.schema import FrameRequest, SceneFrame, SceneUpdate
from meshd.queries.timeline import Span
from meshd.routing.overlay import EMPTY, without_failures
from meshd.routing.own_rule import prediction_note, rule_of
from meshd.routing.router import Prediction
from meshd.routing.table import TableRequest
from meshd.scheduler.zones.directory import ZoneSummary
from meshd.scheduler.zones.layout import layout_of
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, NodeId

MEMORY_SHARE = 0.25
"""Largest fraction of the machine's memory that a query may need, so it cannot kill the daemon."""

QUERY_TIMEOUT_S = 120.0
"""Timeout for a query of a contact plan.

A search can take this long when stale elements scatter a constellation, which creates many paths of
nearly equal delay.
"""

ZONE_PATIENCE_S = 3.0
"""Time without a new district's summary after which regions are counted without the rest."""

ZONE_POLL_S = 0.25
"""Interval at which the arrival of zone summaries is checked."""


type Work[T] = Callable[[Predictor, Pair], T]
"""A function that computes an answer about two sites from a predictor."""


def predictions_of(context: DaemonContext) -> Predictions:
    """Return the predictions of a daemon. Handlers that run heavy queries share one instance."""
    if context.lattice is None:
        return PlanPredictions(context)
    return LatticePredictions(context, context.lattice.spec.lattice)


class Predictions(ABC):
    """Predicts routes and contacts for the handlers of one daemon."""

    region_remarks: tuple[str, ...] = ()
    """Remarks for the plan of a job that asks for a region or for sunlight."""
    lookahead_ns: Duration | None = None
    """How far `_valid_until` searches, or None if it finds the end of every planned link."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._names = context.names
        self._router = context.node.router
        self._cluster = context.node.cluster
        self.lock = trio.Lock()
        """A lock that allows one heavy query at a time, as each needs a core and much memory."""

    @abstractmethod
    async def route(self, ends: RouteEnds, query: RouteQuery, at: Instant) -> JsonObject:
        """Answer a route query, with the router's own route if that is all that it asks for."""

    @abstractmethod
    async def consult[T](self, window: Span, ends: tuple[str, str], work: Work[T]) -> T:
        """Call `work` in a thread, with a predictor for `window` and the sites of `ends`.

        `ends` names two nodes or sites. The predictor avoids planned outages, and the nodes and
        links that are known to be down.
        """

    @abstractmethod
    async def contacts(self, site: str, span: Span, now: Instant) -> list[PredictedContact]:
        """List a site's contacts in a span, each with the known node at its other end."""

    @abstractmethod
    async def frame(self, request: FrameRequest) -> SceneFrame:
        """Return the orbits and contacts that the dashboard draws for five minutes."""

    @abstractmethod
    def complete(self, update: SceneUpdate) -> SceneUpdate:
        """Tell the dashboard how far predictions reach, and the key for caching its frames."""

    @abstractmethod
    def table_request(self) -> TableRequest:
        """Return the inputs of the node's forwarding table, or raise NotFound if it has none."""

    @abstractmethod
    async def source_over(self, source: PlanSource, span: Span) -> PlanSource:
        """Return the orbits for a span, or raise MeshError if it needs too much memory."""

    @abstractmethod
    def _valid_until(self, route: Prediction) -> Instant | None:
        """Return when the first planned link of a route ends, or None if none is known to."""

    async def geometry_at(self, at: Instant) -> Geometry:
        """Return a geometry whose positions are valid at an instant, if it has any."""
        return self._cluster.geometry

    async def fleet(self, sky: Sky) -> Fleet:
        """Return the fleet as load beacons describe it, without the nodes that are suspected."""
        context = self._context
        now = context.clock.now()
        router = context.node.router
        fleet = Fleet.idle(sky, 0, "gossip")
        delays = router.peek_delays_from(context.me, now)
        for node, (beacon, issued_at) in context.node.scheduler.loads.view(now).items():
            site = site_in_sky(self._router, self._cluster, sky, node)
            if (
                site is None
                or site >= sky.n_satellites
                or node in context.node.cluster.directory.suspects
            ):
                continue
            if blocked := context.node.cluster.outages.blocked_starts(node, 0):
                fleet.outages[site] = blocked
            if beacon.kinds or node == context.me:
                fleet.slots[site] = beacon.slots
                fleet.free[site] = max(0, beacon.slots - beacon.running)
                fleet.wait_s[site] = max(0, issued_at + beacon.wait_ns - now) / SECOND
            fleet.age_s[site] = max(0, now - issued_at) / SECOND
            if node in delays:
                fleet.round_trip_ms[site] = 2 * delays[node] / MILLISECOND
        return fleet

    def _why_drained(self, source: NodeId, target: NodeId, at: Instant) -> str:
        """Name the drained nodes that block the route between two nodes, or return "" if none."""
        route = self._router.predict(source, target, at, through_drained=True)
        drained = self._cluster.directory.drained.intersection(route.path[1:-1] if route else ())
        names = ", ".join(sorted(map(self._names.name_of, drained)))
        return names and f"a drained node relays no packets; run `meshd undrain` on {names}"

    def _route_of_nodes(self, source: NodeId, target: NodeId, at: Instant) -> JsonObject:
        router = self._router
        name = self._names.name_of
        there = router.predict(source, target, at)
        back = router.predict(target, source, there.arrive) if there else None
        # After a wait, a reply may only be beyond the end of the plan.
        if there is None or (back is None and not there.wait_ns):
            why = self._why_drained(source, target, at) or self._why_no_route(source, target, at)
            raise MeshError("no-route", f"no route: {why}")
        until = self._valid_until(there)
        searched_ns = self.lookahead_ns if until is None else None
        return {
            "basis": "members",
            "from": name(source),
            "to": name(target),
            "at": format_time(at),
            "one_way_ms": round((there.arrive - at) / MILLISECOND, 6),
            "rtt_ms": round((back.arrive - at) / MILLISECOND, 6) if back else None,
            "hops": len(there.hops),
            "path": [name(node) for node in there.path],
            "path_ids": list(there.path),
            "valid_until": format_time(until) if until is not None else None,
            "searched_until": format_time(at + searched_ns) if searched_ns else None,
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

    def _why_no_route(self, source: NodeId, target: NodeId, at: Instant) -> str:
        """Explain why the router has no route between two members at the time `at`."""
        name = self._names.name_of
        return f"no chain of links that are up joins {name(source)} and {name(target)}"

    def _is_up(self, site: str, peer: NodeId | None) -> bool | None:
        """Return whether the link to a peer is up, or None if `site` is not this node's own."""
        if site != self._context.site:
            return None
        return peer is not None and self._context.node.neighbours.ready_link(peer) is not None


class PlanPredictions(Predictions):
    """Predicts from the node's contact plan if it covers a query, or else from one built for it."""

    async def route(self, ends: RouteEnds, query: RouteQuery, at: Instant) -> JsonObject:
        names = ends.source, ends.target
        window = at, at + query.window_ns()
        if answer := await self._standing_transfer(ends, query, at):
            return answer
        if not query.is_simple:
            return await self.consult(window, names, partial(_answer, window, query))
        try:
            source, target = map(self._names.find, names)
        except NotFound:
            if self._context.plan_source is None:
                raise
        else:
            if not self._cluster.geometry.names or self._own_plan((at, at + 1)):
                note = prediction_note(self._router.plan)
                return {**self._route_of_nodes(source, target, at), **note}
            names = self._names.site_of(source), self._names.site_of(target)
            if not all(names):
                message = "routes over standing links are known only for the present: omit the time"
                raise InputError("bad-time", message)
        plan = await self._plan(window)
        sites = self._site_at(plan, names[0]), self._site_at(plan, names[1])
        return PlanPredictor(plan).route(sites, window, query).answer

    async def _standing_transfer(
        self, ends: RouteEnds, query: RouteQuery, at: Instant
    ) -> JsonObject | None:
        """Answer a query for a size if the router's route has a standing link, or return None."""
        router = self._router
        if not query.size or not dataclasses.replace(query, size=None).is_simple:
            return None
        try:
            source, target = map(self._names.find, (ends.source, ends.target))
        except MeshError:  # The ends may be sites of the plan.
            return None
        has_sky = bool(self._cluster.geometry.names)
        is_covered = not has_sky or self._own_plan((at, at + 1))
        route = router.predict(source, target, at) if is_covered else None
        links = links_of(router, route) if route else []
        if has_sky and not any(link.is_standing for link in links):
            return None

        async def planned(first: NodeId, last: NodeId, ready: Instant) -> JsonObject:
            window = ready, ready + query.window_ns()
            sites = self._names.site_of(first), self._names.site_of(last)
            part = await self.consult(window, sites, partial(_answer, window, query))
            return dict(part["transfer"])

        answer = self._route_of_nodes(source, target, at)
        size_bytes = parse_bytes(query.size)
        transfer = await transfer_along(links, size_bytes, at, self._names.name_of, planned)
        return {**answer, "transfer": transfer}

    async def consult[T](self, window: Span, ends: tuple[str, str], work: Work[T]) -> T:
        """Consult a contact plan. Failures are avoided only if both ends are running members.

        Raises:
            MeshError: "time-out" if there is no result within `QUERY_TIMEOUT_S`.
        """
        router = self._router
        source = await self._source_at(window[0])
        plan = await self._plan(window)
        sites = self._site_at(plan, ends[0]), self._site_at(plan, ends[1])
        digest = source.sky.digest if source else plan.sky_digest
        is_own = digest == router.plan_ids[0] and plan.names == self._cluster.geometry.names
        members = is_own and None not in map(self._cluster.directory.node_at, sites)
        overlay = router.overlay.between(*sites) if members else EMPTY
        now = self._context.clock.now()

        def answer() -> T:
            usable = without_failures(plan, overlay, now)
            sky, policy = (source.sky, source.policy) if source else (None, None)
            return work(PlanPredictor(usable, sky, policy, "members" if members else "plan"), sites)

        with trio.move_on_after(QUERY_TIMEOUT_S):
            async with self.lock:
                return await trio.to_thread.run_sync(answer)
        raise MeshError(
            "time-out", f"no answer within {QUERY_TIMEOUT_S:g} s: ask for a shorter timeline"
        )

    async def contacts(self, site: str, span: Span, now: Instant) -> list[PredictedContact]:
        begin, end = span
        source = self._context.plan_source
        if source is None or end - begin <= WINDOW_SMALL_NS:
            fixed = self._router.plan if source is None else None  # It lists every contact.
            plan = fixed or await self._plan(span)
            index = plan.index_of(site)
            return [
                self._contact(plan, index, contact, max(contact.begin, begin), now)
                for contact in plan.contacts_of(index)
                if contact.begin < end and contact.finish > begin
            ]
        async with self.lock:  # The span is too long for one plan of all sites.
            source = await trio.to_thread.run_sync(source.over, *span)
            revise = self._cluster.outages.applied_to
            rows = await trio.to_thread.run_sync(
                predict_links, source.sky, source.policy, site, span, _check_cancelled, revise
            )
        return [PredictedContact(**link_json(row, site, format_time(now))) for row in rows]

    async def geometry_at(self, at: Instant) -> Geometry:
        span = at, at + SECOND
        if self._context.plan_source is None or self._own_plan(span):
            return self._cluster.geometry
        return PlanGeometry(await self._plan(span))

    def _contact(
        self, plan: ContactPlan, site: int, contact: Contact, at: Instant, now: Instant
    ) -> PredictedContact:
        light = plan.light_time_ns(site, contact.peer, at)
        node = self._cluster.directory.node_at(contact.peer) if plan is self._router.plan else None
        return PredictedContact(
            peer=plan.names[contact.peer],
            node=node,
            begin=format_time(contact.begin),
            finish=format_time(contact.finish),
            duration_s=(contact.finish - contact.begin) / SECOND,
            range_km=round(light / SECOND * SPEED_OF_LIGHT_KM_S, 3),
            light_ms=round(light / MILLISECOND, 6),
            open=contact.begin <= now < contact.finish,
            up=self._is_up(plan.names[site], node),
            send_bps=contact.rate_bps,
            receive_bps=PlanGeometry(plan).rate_bps(contact.peer, site, contact.begin),
        )

    async def frame(self, request: FrameRequest) -> SceneFrame:
        begin = request.frame[0]
        source = await self._source_at(begin)
        plan = await self._plan(request.frame)
        async with self.lock:
            sky = source.sky if source else None
            return await trio.to_thread.run_sync(frame_of, plan, sky, begin)

    def complete(self, update: SceneUpdate) -> SceneUpdate:
        if self._router.plan is None:
            return update
        return replace(
            update, end_s=self._router.plan.end / SECOND, sky=" ".join(self._router.plan_ids)
        )

    def table_request(self) -> TableRequest:
        return self._router.table_request()

    async def source_over(self, source: PlanSource, span: Span) -> PlanSource:
        check_memory(source.sky.n_sites, span[1] - span[0], MEMORY_SHARE)
        return await trio.to_thread.run_sync(source.over, *span)

    async def _source_at(self, at: Instant) -> PlanSource | None:
        source = self._context.plan_source
        return None if source is None else await trio.to_thread.run_sync(source.at, at)

    def _own_plan(self, span: Span) -> ContactPlan | None:
        """Return the node's current contact plan, or None unless it covers a span."""
        own = self._router.plan
        return own if own and own.start <= span[0] and span[1] <= own.end else None

    async def _plan(self, span: Span) -> ContactPlan:
        """Return the node's current contact plan if it covers a span, or else build one that does.

        The plan uses the element updates that are in effect at the start of the span.
        """
        plan = self._own_plan(span)
        loaded = self._context.plan_source
        source = await self._source_at(span[0])
        is_same_sky = source is None or (plan and (plan.sky_digest, plan.policy_code)) == source.ids
        if plan and is_same_sky and not (loaded and loaded.has_later_sets(*span)):
            return plan
        if loaded is None:
            message = "this daemon has no sky to predict from; start it with --constellation"
            raise NotFound("no-plan", message)
        async with self.lock:
            source = await self.source_over(loaded, span)
            plan = await trio.to_thread.run_sync(build_plan, source.sky, source.policy, *span)
        return self._cluster.outages.applied_to(plan)

    def _site_at(self, plan: ContactPlan, text: str) -> int:
        """Resolve a node name or site name to the index of a site in `plan`."""
        loaded = self._context.plan_source
        source = loaded and loaded.at(max(plan.start, self._context.clock.now()))
        with suppress(NotFound):
            if source is not None and name_of_place(text) != text:
                site_in(source.sky, text)
            return plan.index_of(name_of_place(text))
        if source is not None and id_in(text):
            with suppress(NotFound):
                return plan.index_of(source.sky.names[source.sky.index_of(text)])
        node = self._names.find(text)
        with suppress(NotFound):
            return plan.index_of(self._names.site_of(node))
        message = f"{self._names.name_of(node)} has no orbit and no city: over standing links "
        message += "only the current best route is known; omit the other options"
        raise InputError("no-site", message)

    def _valid_until(self, route: Prediction) -> Instant | None:
        site = self._cluster.directory.site
        ends = (
            contact.finish
            for node, leg in zip(route.path, route.hops, strict=False)
            if (start := site(node)) is not None
            for contact in self._cluster.geometry.contacts_of(start, leg.depart, leg.depart + 1)
            if contact.peer == site(leg.node) and contact.begin <= leg.depart < contact.finish
        )
        return min(ends, default=None)

    def _why_no_route(self, source: NodeId, target: NodeId, at: Instant) -> str:
        router = self._router
        name = self._names.name_of
        a = self._cluster.directory.site(source)
        b = self._cluster.directory.site(target)
        plan = self._own_plan((at, at + 1))
        if plan is None or a is None or b is None:
            return super()._why_no_route(source, target, at)
        if not prediction_note(plan) and (rule := rule_of(plan)) is not None:
            there = rule.follow((a, b), at, router.overlay)
            return there.why or f"{rule.function} finds no return route"
        if route_answer(plan, a, b, at, horizon=1) is None:
            return PlanPredictor(plan).why_no_route((a, b), at)
        return f"every route from {name(source)} to {name(target)} crosses a node that is down"


class LatticePredictions(Predictions):
    """Predicts from the paths that the node knows, or else by searching the lattice.

    Each query has its own memory for searching, so that the node's packets never wait for it.
    """

    region_remarks = (
        "in a lattice, only the known nodes are considered here and no start is predicted; "
        "`meshd region show` has the capacity of the whole region",
    )
    lookahead_ns = LOOKAHEAD_NS

    def __init__(self, context: DaemonContext, lattice: Lattice) -> None:
        super().__init__(context)
        self._lattice = lattice
        self._drawing = trio.Lock()
        """The lock of the dashboard's searches, which a long timeline must not hold up."""

    async def route(self, ends: RouteEnds, query: RouteQuery, at: Instant) -> JsonObject:
        if query.is_simple and not query.at and (nodes := self._nodes_with_known_path(ends, at)):
            return self._route_of_nodes(*nodes, at)
        sites = self._site_of(ends.source), self._site_of(ends.target)
        window = at, at + query.window_ns()
        drained = self._drained_relays(sites)
        predictor = self._predictor(Avoid(drained) if drained else NOTHING)
        async with self.lock:  # The search assumes that every satellite works, except in an outage.
            return await trio.to_thread.run_sync(_answer, window, query, predictor, sites)

    def _drained_relays(self, ends: Pair) -> list[int]:
        """Return the sites of the known drained nodes, except for the two ends of a route."""
        sites = map(self._cluster.directory.site, self._cluster.directory.drained)
        return sorted(site for site in sites if site is not None and site not in ends)

    def _nodes_with_known_path(self, ends: RouteEnds, at: Instant) -> tuple[NodeId, NodeId] | None:
        """Return the two nodes of a query if the router knows the present path between them.

        A cached path that an outage has broken does not count, because relays divert its packets.
        """
        try:
            source, target = map(self._names.find, (ends.source, ends.target))
        except NotFound:
            return None
        predictor = self._predictor()
        for a, b in ((source, target), (target, source)):
            path = self._router.predict(a, b, at)
            if path and path.is_estimate:
                return None
            if path and any(predictor.why_down(link, at) for link in self._planned_links(path)):
                return None
        return source, target

    async def consult[T](self, window: Span, ends: tuple[str, str], work: Work[T]) -> T:
        sites = self._site_of(ends[0]), self._site_of(ends[1])
        failed = self._failed()
        avoided = [*failed.sites, *self._drained_relays(sites)]
        predictor = self._predictor(Avoid(avoided, failed.links))
        async with self._drawing:
            return await trio.to_thread.run_sync(work, predictor, sites)

    async def contacts(self, site: str, span: Span, now: Instant) -> list[PredictedContact]:
        predictor = self._predictor()

        def predict() -> list[PredictedContact]:
            rows = predictor.links(predictor.index_of(site), *span)
            return [PredictedContact(**link_json(row, site, format_time(now))) for row in rows]

        async with self.lock:
            contacts = await trio.to_thread.run_sync(predict)
        for contact in contacts:
            contact.node = self._cluster.directory.node_named(contact.peer)
            contact.up = self._is_up(site, contact.node)
        return contacts

    async def frame(self, request: FrameRequest) -> SceneFrame:
        """Return the shells, and the sites that have a known daemon with the contacts among them.

        A requested site that does not exist is left out, which the page then reports.
        """
        focus = None
        with suppress(NotFound):
            focus = self._lattice.index_of(request.site) if request.site else None
        build = partial(lattice_frame, self._predictor(), request.frame[0], self._known(), focus)
        return await trio.to_thread.run_sync(build)

    def complete(self, update: SceneUpdate) -> SceneUpdate:
        """Add the loads of the zones as well, and drop the nodes that have left.

        The cache key of the frames changes with the known sites and outages, which a frame shows.
        """
        (state,) = update.states
        state.nodes = [node for node in state.nodes if node.state != "left"]
        keys = {node.key for node in state.nodes}
        state.links = [link for link in state.links if link.full_ms or {link.a, link.b} <= keys]
        placed = ((self._cluster.directory.site(NodeId(node.id)), node) for node in state.nodes)
        nodes = {site: node for site, node in placed if site is not None}
        shown = [*self._known(), *self._outages()]
        return replace(
            update,
            end_s=update.now_s + LOOKAHEAD_NS / SECOND,
            sky=f"lattice {zlib.crc32(repr(shown).encode()):08x}",
            is_lattice=True,
            zones=zone_loads(self._lattice, nodes, self._summaries()),
            zones_total=count_zones(layout_of(self._lattice.shells)),
        )

    def table_request(self) -> TableRequest:
        message = (
            "a daemon in a lattice has no forwarding table, because each packet carries its "
            "own path: use meshd route FROM TO"
        )
        raise NotFound("no-plan", message)

    async def source_over(self, source: PlanSource, span: Span) -> PlanSource:
        return await trio.to_thread.run_sync(source.over, *span)

    def _valid_until(self, route: Prediction) -> Instant | None:
        predictor = self._predictor()
        end = route.at + LOOKAHEAD_NS
        ends = (predictor.path_until(link, route.at, end) for link in self._planned_links(route))
        return min((until for until in ends if until < end), default=None)

    def _planned_links(self, route: Prediction) -> list[Pair]:
        """Return the hops of a route that are links of the lattice, as pairs of sites."""
        sites = map(self._cluster.directory.site, route.path)
        links = ((a, b) for a, b in pairwise(sites) if a is not None and b is not None)
        at = route.at
        return [link for link in links if self._lattice.path_until(link, at, at + 1) > at]

    def _predictor(self, failed: Avoid = NOTHING) -> LatticePredictor:
        return LatticePredictor(self._lattice, self._outages(), failed)

    def _outages(self) -> tuple[Interruption, ...]:
        """Return the planned outages that gossip has brought to this node."""
        return self._cluster.outages.all_interruptions(self._cluster.geometry.site_of)

    def _site_of(self, text: str) -> int:
        """Resolve the name of a site or of a known node to a site number."""
        try:
            return site_in(self._lattice.sky, text)
        except NotFound:
            site = self._cluster.directory.site(self._names.find(text))
        if site is None:
            message = f"{text} has no orbit and no city: only its current route is known"
            raise InputError("no-site", f"{message}; omit the other options")
        return site

    async def fleet(self, sky: Sky) -> Fleet:
        """Return the fleet, with each zone's slots spread over its satellites.

        Gossip, which covers only the neighbourhood, fills in where no summary has arrived.
        """
        context = self._context
        fleet = dataclasses.replace(await super().fleet(sky), basis="zones")
        for zone in await self._fetch_summaries():
            sites = slice(zone.sites.start, zone.sites.stop)
            fleet.slots[sites] = zone.slots / len(zone.sites)
            fleet.free[sites] = zone.free / len(zone.sites)
            fleet.age_s[sites] = max(0, context.clock.now() - zone.as_of) / SECOND
        if context.site:
            now = context.clock.now()

            def round_trips() -> None:
                origin = sky.states(now)[0][sky.index_of(context.site)]
                fleet.round_trip_ms[:] = light_round_trips_ms(sky, origin, now)

            await trio.to_thread.run_sync(round_trips)
        return fleet

    async def _fetch_summaries(self) -> list[ZoneSummary]:
        """Ask the aggregators of all districts for their zones, until no more of them answer."""
        context = self._context
        assert context.node.roll_calls is not None
        directory = context.node.roll_calls.directory
        pending = set(directory.layout.working_districts)
        zones: list[ZoneSummary] = []
        with trio.move_on_after(ZONE_PATIENCE_S) as scope:
            while pending:
                await context.driver.submit(ZonesWanted(tuple(sorted(pending))))
                await trio.sleep(ZONE_POLL_S)
                for district in sorted(pending):
                    if (found := directory.summaries(district, context.clock.now())) is not None:
                        zones += found
                        pending.remove(district)
                        scope.deadline = trio.current_time() + ZONE_PATIENCE_S
                        await trio.lowlevel.checkpoint()
        return zones

    def _summaries(self) -> Iterator[ZoneSummary]:
        """Yield the zone summaries that the node has fetched to place jobs. This fetches none."""
        roll_calls = self._context.node.roll_calls
        assert roll_calls is not None
        now = self._context.clock.now()
        for district in roll_calls.directory.layout.working_districts:
            yield from roll_calls.directory.summaries(district, now) or ()

    def _known(self) -> list[int]:
        """Return the sites of the known nodes, except those that have left."""
        verdict = self._context.node.membership.verdict
        sites = (
            self._cluster.directory.site(n)
            for n in self._cluster.directory.members
            if verdict(n) != "left"
        )
        return sorted(site for site in sites if site is not None)

    def _failed(self) -> Avoid:
        """Return the satellites that are suspected or dead, and the links that are down."""
        router = self._router
        cluster = self._cluster
        verdict = self._context.node.membership.verdict
        sites = (
            cluster.directory.site(node)
            for node in cluster.directory.members
            if verdict(node) in ("suspect", "gone")
        )
        node_at = {vertex: node for node, vertex in router.node_index.vertex.items()}
        pairs = (
            (cluster.directory.site(node_at[a]), cluster.directory.site(node_at[b]))
            for a, b in router.overlay.dead
        )
        return Avoid(
            [site for site in sites if site is not None],
            [(a, b) for a, b in pairs if a is not None and b is not None],
        )


def _answer(window: Span, query: RouteQuery, predictor: Predictor, sites: Pair) -> JsonObject:
    """Answer a route query in a worker thread."""
    return predictor.route(sites, window, query, _check_cancelled).answer


def _check_cancelled(progress: float) -> None:
    """Abort the calling worker thread if its request was cancelled; used as a progress callback."""
    trio.from_thread.check_cancelled()
