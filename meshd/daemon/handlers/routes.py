"""API handlers that predict positions, contacts, coverage, routes and the forwarding table."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import pairwise

import msgspec
import numpy as np
import trio
from msgspec import UNSET

from meshd.daemon.api.schema import (
    ContactsRequest,
    JsonObject,
    NearestSatellite,
    NodePosition,
    PredictedContacts,
    RegionAnswer,
    RouteEnds,
    SatellitePass,
    TableAnswer,
    TableEntry,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.predictions import predictions_of
from meshd.orbits.sky.places import site_in
from meshd.orbits.sky.stations import geodetic, to_fixed
from meshd.orbits.sky.timescale import format_time, parse_time
from meshd.queries.answer import links_span
from meshd.queries.query import RouteQuery
from meshd.queries.region import RegionQuery, region_coverage
from meshd.routing.own_rule import prediction_note
from meshd.routing.table import VALID_NS, ForwardingTable, TableRequest
from protocols.errors import MeshError, NotFound
from protocols.types import MILLISECOND, Instant, NodeId


class RoutesApi:
    """The handlers for contact, region and route queries."""

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._names = context.names
        self._site = context.site
        self._node = context.node
        self._source = context.plan_source
        self.predictions = predictions_of(context)

    async def position(self) -> NodePosition:
        """Predict where this node is at the time that its own clock shows.

        Raises:
            NotFound: "no-site" if the node has no site, or its contact plan has no positions.
        """
        now = self._clock.now()
        geometry = await self.predictions.geometry_at(now)
        site = geometry.site_of(self._site) if self._site else None
        if site is None or not geometry.has_orbits:
            message = "this node has no orbit and no city, so it has no position"
            raise NotFound("no-site", f"{message}; run it at a site of a constellation")
        instants = np.array([now], np.int64)
        inertial = geometry.positions_km(np.array([site], np.int64), instants)
        if not np.isfinite(inertial).all():
            message = f"the orbit of {self._site} gives no position at {format_time(now)}"
            raise NotFound("no-site", f"{message}; check the clock, or load newer elements")
        fixed = to_fixed(inertial[None], instants)[0, 0]
        return NodePosition(self._site, format_time(now), *geodetic(fixed))

    async def contacts(self, request: ContactsRequest) -> PredictedContacts:
        """List the predicted contacts of a node (by default this one) that overlap a time span."""
        now = self._clock.now()
        begin = parse_time(request.start, now) if request.start else now
        end = begin + links_span(request.span)
        site_name = await self._site_name(request.node, begin)
        links = await self.predictions.contacts(site_name, (begin, end), now)
        return PredictedContacts(
            node=site_name, start=format_time(begin), until=format_time(end), links=links
        )

    async def _site_name(self, node: str | None, at: Instant) -> str:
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
            sky = (await trio.to_thread.run_sync(self._source.at, at)).sky
            return sky.names[site_in(sky, node)]
        if not site:
            raise NotFound("no-site", f"{node} has no orbit and no city, so no predicted contacts")
        return site

    async def region(self, request: RegionQuery) -> RegionAnswer:
        """List the satellites that are over a region now or come next, with their nodes.

        Raises:
            NotFound: "no-sky" if this daemon has no constellation.
            MeshError: If the `RegionQuery` is invalid.
        """
        source = self._source
        now = self._clock.now()
        if source is None:
            raise NotFound("no-sky", "this daemon knows no orbits: start it with --constellation")
        async with self.predictions.lock:
            source = await self.predictions.source_over(source, (now, now + request.length()))
            coverage = partial(region_coverage, source.sky, source.policy, request, now)
            answer = msgspec.convert(await trio.to_thread.run_sync(coverage), RegionAnswer)
        cluster = self._node.cluster
        rows: list[SatellitePass | NearestSatellite] = [*answer.now, *answer.next, *answer.nearest]
        for row in rows:
            row.node = cluster.directory.node_named(row.satellite) if row.satellite else None
        return answer

    async def route(self, ends: RouteEnds, query: RouteQuery) -> JsonObject:
        """Predict the route between two nodes, or between two sites of the constellation.

        Between nodes, this is the route that the daemon would use for its own packets. Otherwise
        it is a prediction over all sites, and `without_node` lists those on it that have no known
        live node.

        `valid_until` is when the best path changes. Between nodes and on a lattice, it is when the
        first planned link of the path ends. If it is null, `searched_until` is the time at which
        the search ended, or null if no link of the path is planned.

        With `explain`, and without `at` or `timeline`, `full_links` lists the links whose queues
        persist: this daemon's own, and those that its packets have just met. Each has `from`, `to`,
        `priority`, `wait_ms` and `on_path`. For a node without a site, nothing else is explained.

        Raises:
            MeshError: "no-route" if there is none; the message gives the physical reason.
        """
        query.check()
        now = self._clock.now()
        at = parse_time(query.at, now) if query.at else now
        try:
            answer = await self.predictions.route(ends, query, at)
        except MeshError as error:
            plain = replace(query, explain=False)
            is_about_now = query.explain and plain.is_simple and not query.at
            if error.code not in ("no-plan", "no-site") or not is_about_now:
                raise
            answer = await self.predictions.route(ends, plain, at)
        if query.explain and not (query.at or query.timeline):
            answer = {**answer, "full_links": self._full_links(answer)}
        if answer.get("basis") != "plan":
            return answer
        directory = self._node.cluster.directory
        nodes = {site: directory.node_named(site) for site in _sites_on(answer)}
        absent = [site for site, node in nodes.items() if node is None or directory.is_gone(node)]
        return {**answer, "without_node": absent}

    def _full_links(self, route: JsonObject) -> list[JsonObject]:
        """List the known full links, naming their ends as the route does: by node or by site."""
        ids = route.get("path_ids")
        hops = set(pairwise(ids or route.get("path") or ()))

        def name(node: NodeId) -> str:
            site = "" if ids else self._names.site_of(node)
            return site or self._names.name_of(node)

        rows = []
        full_links = self._node.forwarder.full_links.view(self._clock.now())
        for sender, receiver, priority, wait_ns in full_links:
            hop = (sender, receiver) if ids else (name(sender), name(receiver))
            rows.append(
                {
                    "from": name(sender),
                    "to": name(receiver),
                    "priority": priority.name.lower(),
                    "wait_ms": round(wait_ns / MILLISECOND, 3),
                    "on_path": hop in hops,
                }
            )
        return rows


def _sites_on(answer: JsonObject) -> Iterator[str]:
    """Yield the names of the sites on all paths of a route's answer."""
    yield from answer.get("path") or ()
    for row in (*answer.get("changes", ()), *answer.get("alternatives", ())):
        yield from row["names"]
    transfer = answer.get("transfer", {})
    for hop in transfer.get("hops", ()):
        yield from (hop["from"], hop["to"])
    for piece in transfer.get("in_pieces", {}).get("legs", ()):
        yield from piece["path"]


class ForwardingTableCache:
    """A cache of this node's next hop to every other node, computed in a thread on demand.

    The table is recomputed only when it is requested and either the links have changed or it has
    expired, so it costs nothing while nobody reads it.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._names = context.names
        self._predictions = predictions_of(context)
        self._newest: tuple[TableRequest, ForwardingTable] | None = None
        self._working = trio.Lock()

    async def table(self) -> TableAnswer:
        """Return the current forwarding table, sorted by destination name."""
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
            note=prediction_note(self._predictions.table_request().plan).get("note", UNSET),
        )

    async def _current(self) -> ForwardingTable:
        async with self._working:
            now = self._clock.now()
            request = self._predictions.table_request()
            if self._newest is not None:
                known, table = self._newest
                if request.same_as(known) and table.at <= now < table.at + VALID_NS:
                    return table
            table = await trio.to_thread.run_sync(request.table, now)
            self._newest = request, table
            return table
