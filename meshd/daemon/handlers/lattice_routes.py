"""The answers to route and contact queries of a daemon that is in a lattice."""

from __future__ import annotations

from itertools import pairwise

import trio

from meshd.daemon.api.schema import JsonObject, PredictedContact, RouteEnds
from meshd.daemon.context import DaemonContext
from meshd.daemon.lattice_searches import LatticeSearches
from meshd.orbits.contacts.interruptions import Interruption
from meshd.orbits.sky.places import site_in
from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import lattice_links, link_json
from meshd.queries.lattice_outages import InterruptedLattice
from meshd.queries.lattice_query import (
    LOOKAHEAD_NS,
    check_lattice_query,
    finder_for,
    lattice_instant,
    lattice_timeline,
)
from meshd.queries.query import RouteQuery
from meshd.queries.timeline import Progress
from meshd.routing.router import Prediction
from protocols.errors import InputError, NotFound
from protocols.types import Instant, NodeId


class LatticeRoutes:
    """Answers from the paths that the node knows, or else by searching the lattice."""

    def __init__(self, context: DaemonContext, searches: LatticeSearches) -> None:
        self._context = context
        self._router = context.node.router
        self._lattice = searches.spec.lattice
        self._searching = trio.Lock()
        """A lock that allows one query at a time. The node's own searches do not wait for it."""

    async def contacts(
        self, site: str, span: tuple[Instant, Instant], now: Instant
    ) -> list[PredictedContact]:
        """List a site's contacts in a span, each with the known node at its other end."""
        outages = self._outages()

        def predict() -> list[PredictedContact]:
            rows = lattice_links(self._lattice, self._lattice.index_of(site), *span, outages)
            return [PredictedContact(**link_json(row, site, format_time(now))) for row in rows]

        async with self._searching:
            contacts = await trio.to_thread.run_sync(predict)
        for contact in contacts:
            contact.node = node = self._router.node_named(contact.peer)
            if site == self._context.site:
                link = None if node is None else self._context.node.neighbours.ready_link(node)
                contact.up = link is not None
        return contacts

    def nodes_with_known_path(
        self, ends: RouteEnds, query: RouteQuery, at: Instant
    ) -> tuple[NodeId, NodeId] | None:
        """Return the two nodes of a query for the present path, if the router knows that path.

        A cached path that an outage has broken does not count, because relays divert its packets.
        """
        if query.at or not query.is_simple:
            return None
        try:
            source, target = map(self._context.names.find, (ends.source, ends.target))
        except NotFound:
            return None
        usable = InterruptedLattice(self._lattice, self._outages())
        for a, b in ((source, target), (target, source)):
            path = self._router.predict(a, b, at)
            if path and path.is_estimate:
                return None
            if path and any(usable.why_down(link, at) for link in self._planned_links(path)):
                return None
        return source, target

    def valid_until(self, route: Prediction) -> Instant | None:
        """Return when the first planned link of a route ends, or None if none ends in an hour."""
        usable = InterruptedLattice(self._lattice, self._outages())
        end = route.at + LOOKAHEAD_NS
        ends = (usable.path_until(link, route.at, end) for link in self._planned_links(route))
        return min((until for until in ends if until < end), default=None)

    def _planned_links(self, route: Prediction) -> list[tuple[int, int]]:
        """Return the hops of a route that are links of the lattice, as pairs of sites."""
        sites = map(self._router.site, route.path)
        links = ((a, b) for a, b in pairwise(sites) if a is not None and b is not None)
        at = route.at
        return [link for link in links if self._lattice.path_until(link, at, at + 1) > at]

    def _outages(self) -> tuple[Interruption, ...]:
        """Return the planned outages that gossip has brought to this node."""

        def site_of(name: str) -> int | None:
            try:
                return self._lattice.index_of(name) if name else None
            except NotFound:
                return None

        return self._router.outages.all_interruptions(site_of)

    async def route(
        self, ends: RouteEnds, query: RouteQuery, at: Instant, progress: Progress
    ) -> JsonObject:
        """Search the lattice as if every satellite were alive, except for known outages."""
        check_lattice_query(query)
        sites = self._site_of(ends.source), self._site_of(ends.target)
        outages = self._outages()

        def answer() -> JsonObject:
            finder = finder_for(self._lattice, query)
            if not query.timeline:
                return lattice_instant(finder, sites, at, query, outages)
            window = at, at + query.window_ns()
            return lattice_timeline(finder, sites, window, query, progress, outages).answer

        async with self._searching:
            return await trio.to_thread.run_sync(answer)

    def _site_of(self, text: str) -> int:
        """Resolve the name of a site or of a known node to a site number."""
        try:
            return site_in(self._lattice.sky, text)
        except NotFound:
            site = self._router.site(self._context.names.find(text))
        if site is None:
            message = f"{text} has no orbit and no city: only its current route is known"
            raise InputError("no-site", f"{message}; omit the other options")
        return site
