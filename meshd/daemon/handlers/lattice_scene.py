"""The predictions that the dashboard of a daemon in a lattice draws."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from meshd.daemon.context import DaemonContext
from meshd.daemon.lattice_searches import LatticeSearches
from meshd.orbits.lattice import Avoid, PathFinder
from meshd.queries.scene.known_loads import count_zones, zone_loads
from meshd.queries.scene.lattice import lattice_frame, lattice_pair_reasons, next_span
from meshd.queries.scene.schema import (
    FrameRequest,
    PairReasons,
    PairRequest,
    RouteSpan,
    SceneFrame,
    SceneRoute,
    SceneUpdate,
)
from meshd.scheduler.zones.directory import ZoneSummary
from meshd.scheduler.zones.layout import layout_of
from protocols.errors import NotFound
from protocols.types import HOUR, SECOND, NodeId

AHEAD_NS = HOUR
"""Time into the future for which the dashboard of a daemon in a lattice offers predictions."""


class LatticeScene:
    """Answers the dashboard's requests for frames, routes and pairs from the lattice."""

    def __init__(self, context: DaemonContext, searches: LatticeSearches) -> None:
        self._context = context
        self._router = context.node.router
        self._searches = searches
        self._lattice = searches.spec.lattice
        self._explaining = trio.Lock()
        """A lock that allows one search for a second-best path at a time."""

    def complete(self, update: SceneUpdate) -> SceneUpdate:
        """Add what only a lattice has to an update, and drop the nodes that have left.

        The cache key of the frames changes with the known sites, because a frame lists those.
        """
        (state,) = update.states
        state.nodes = [node for node in state.nodes if node.state != "left"]
        keys = {node.key for node in state.nodes}
        state.links = [link for link in state.links if {link.a, link.b} <= keys]
        placed = ((self._router.site(NodeId(node.id)), node) for node in state.nodes)
        nodes = {site: node for site, node in placed if site is not None}
        return replace(
            update,
            end_s=update.now_s + AHEAD_NS / SECOND,
            sky=f"lattice {zlib.crc32(repr(self._known()).encode()):08x}",
            is_lattice=True,
            zones=zone_loads(self._lattice, nodes, self._summaries()),
            zones_total=count_zones(layout_of(self._lattice.shells)),
        )

    async def frame(self, request: FrameRequest) -> SceneFrame:
        """Return the shells, and the sites that have a known daemon with the contacts among them.

        A requested site that does not exist is left out, which the page then reports.
        """
        focus = None
        with suppress(NotFound):
            focus = self._lattice.index_of(request.site) if request.site else None
        build = partial(lattice_frame, self._lattice, request.frame[0], self._known(), focus)
        return await trio.to_thread.run_sync(build)

    async def route(self, request: PairRequest) -> SceneRoute:
        """Return the route over all satellites except those that are known to have failed.

        Each span takes its own turn to search, so that the node's packets wait for at most one.
        """
        ends = self._ends(request)
        failed = self._failed()
        spans: list[RouteSpan] = []
        at, end = request.frame
        while at < end:
            before = spans[-1] if spans else None
            search = partial(next_span, ends=ends, window=(at, end), failed=failed, before=before)
            span, at = await self._searches.run(search)
            spans.append(span)
        return SceneRoute(spans, "lattice")

    async def pair(self, request: PairRequest) -> PairReasons:
        """Explain a pair of sites. Its dozen searches use a finder that no packet waits for."""
        ends = self._ends(request)
        failed = self._failed()
        async with self._explaining:
            return await trio.to_thread.run_sync(
                lambda: lattice_pair_reasons(PathFinder(self._lattice), ends, request.at, failed)
            )

    def _summaries(self) -> Iterator[ZoneSummary]:
        """Yield the zone summaries that the node has fetched to place jobs. This fetches none."""
        roll_calls = self._context.node.roll_calls
        assert roll_calls is not None
        now = self._context.clock.now()
        for district in roll_calls.directory.layout.working_districts:
            yield from roll_calls.directory.summaries(district, now) or ()

    def _ends(self, request: PairRequest) -> tuple[int, int]:
        return self._lattice.index_of(request.a), self._lattice.index_of(request.b)

    def _known(self) -> list[int]:
        """Return the sites of the known nodes, except those that have left."""
        verdict = self._context.node.membership.verdict
        sites = (self._router.site(n) for n in self._router.members if verdict(n) != "left")
        return sorted(site for site in sites if site is not None)

    def _failed(self) -> Avoid:
        """Return the satellites that are suspected or dead, and the links that are down."""
        router = self._router
        verdict = self._context.node.membership.verdict
        sites = (
            router.site(node) for node in router.members if verdict(node) in ("suspect", "gone")
        )
        node_at = {vertex: node for node, vertex in router.node_index.vertex.items()}
        pairs = ((router.site(node_at[a]), router.site(node_at[b])) for a, b in router.overlay.dead)
        return Avoid(
            [site for site in sites if site is not None],
            [(a, b) for a, b in pairs if a is not None and b is not None],
        )
