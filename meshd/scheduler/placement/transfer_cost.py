"""The cost of transferring shard inputs: their sizes, their holders and the links between."""

import math
from collections.abc import Container, Iterable, Mapping, Sequence
from functools import cache, partial

import numpy as np

from meshd.base.ageing import AgeLimit
from meshd.cluster.blob_traffic import is_in_orbit
from meshd.cluster.tolerances import PLACEMENT
from meshd.network.blobs.paths import WINDOW_FIRST, initial_window_at
from meshd.network.context import NodeContext
from meshd.routing.route_cache import NOWHERE
from meshd.routing.route_rates import bottleneck_bps, measured_byte_ns
from meshd.routing.router import Prediction
from meshd.scheduler.placement import holders
from meshd.scheduler.placement.candidates import CandidateTable
from meshd.scheduler.placement.fetches import FetchSchedule, HolderRoutes, Holders, Mask
from meshd.scheduler.placement.forecast import ASSUMED_NS_A_BYTE, UNPLANNED_NS, Booking
from meshd.scheduler.placement.request import Blob, Lot
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.jobspec import JobSpec, StageSpec
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

SIZES_MAX = 65_536
"""Maximum number of blob sizes remembered. The oldest is evicted, and then counts as size 0."""

LIGHT_BYTES = 1 << 20
"""Size up to which a shard's files are considered to reach another node in negligible time."""


class TransferCosts:
    """Estimates how long it takes to bring a shard's inputs to each candidate.

    Each link sends its transfers one after another. Of the links from this node, this class covers
    only the first hop. The backlog of remote links is learned from the bids of probed nodes.
    """

    def __init__(self, context: NodeContext) -> None:
        router = context.router
        self.context = context
        self.me = context.me
        self.cluster = context.cluster
        self.router = router
        self._sizes: dict[Cid, int] = {}
        self._age = AgeLimit()
        self._delays = NOWHERE
        self._first_hops: dict[NodeId, NodeId | None] = {}
        """Cache of the next hop towards each node, valid until the router's delay table changes."""

    def set_size(self, cid: Cid, size_bytes: int) -> None:
        """Record the size of a stored blob or of a shard's output. A size of 0 is ignored."""
        if size_bytes:
            self._sizes.pop(cid, None)
            self._sizes[cid] = size_bytes
            self._age.on_write()
            if len(self._sizes) > SIZES_MAX:
                del self._sizes[next(iter(self._sizes))]

    def forget_size(self, cid: Cid) -> None:
        self._sizes.pop(cid, None)

    def end_day(self, pinned: Container[Cid]) -> None:
        """Forget the sizes of old blobs, except of those that this node has pinned."""
        self._age.end_day(self._sizes, pinned)

    def size_bytes(self, cids: Iterable[Cid | None]) -> int:
        """Return the total size of the given blobs. None and unknown blobs count as 0."""
        return sum(self._sizes.get(cid, 0) for cid in cids if cid is not None)

    def large_blobs(
        self, cids: Iterable[Cid | None], spec: JobSpec, platform: str = ""
    ) -> list[Blob]:
        """Describe those of a job's blobs that are too large to travel with an offer."""
        parts = spec.parts or {}
        return [
            Blob(cid, size_bytes, None, platform, parts.get(cid, ()))
            for cid in dict.fromkeys(cids)
            if cid is not None and (size_bytes := self._sizes.get(cid, 0)) > PUSHED_BYTES_MAX
        ]

    def platform_blobs(self, spec: JobSpec, work: JobSpec | StageSpec) -> list[Blob]:
        """Describe the large layers and wheels that some work has for each platform."""
        layers = [(platform, image.cids) for platform, image in (work.image or {}).items()]
        return [
            blob
            for platform, cids in (*layers, *(spec.environments or {}).items())
            for blob in self.large_blobs(cids, spec, platform)
        ]

    def sending_ns(self, lot: Lot, node: NodeId, now: Instant) -> Duration:
        """Return the time that the first hop or a thin link needs for what a node fetches here."""
        size_bytes = holders.sent_bytes(self.context, lot, node, now)
        link = self.router.first_hop_to(node, now) if size_bytes else None
        ns_a_byte = 0.0 if link is None else self.router.link_load.byte_time_ns(link, now)
        if link is not None and self.router.thin_links:
            ns_a_byte = max(ns_a_byte, self._measured_byte_ns(node, now))
        return round(size_bytes * (ns_a_byte or ASSUMED_NS_A_BYTE))

    def _measured_byte_ns(self, node: NodeId, now: Instant) -> float:
        return measured_byte_ns(self.router, self.router.predict(self.me, node, now))

    def has_locality(self, lots: Sequence[Lot]) -> bool:
        """Return whether some lot has a blob that may not have to come from this node."""
        blobs = [blob for lot in lots for blob in lot.blobs]
        known = self.context.blob_holders
        is_shared = len({blob.cid for blob in blobs}) < len(blobs)
        return is_shared or any(b.origin or b.platform or known.of(b.cid) for b in blobs)

    def fetch_schedule(
        self,
        table: CandidateTable,
        lots: Sequence[Lot],
        bookings: Mapping[NodeId, Sequence[Booking]],
        now: Instant,
    ) -> FetchSchedule:
        """Return an empty schedule of the lots' transfers to the candidates. No state changes.

        Args:
            bookings: The shards that are on their way to each node, which tell when it has a blob.
        """
        nodes = table.nodes
        side_of = cache(partial(is_in_orbit, self.cluster.directory))
        in_orbit = np.array([side_of(node) for node in nodes], np.bool_)
        offered = {blob.platform for lot in lots for blob in lot.blobs if blob.platform}
        own = [
            holders.platforms_of(self.cluster, offered, node) if offered else () for node in nodes
        ]

        @cache
        def needs(platform: str) -> Mask:
            return np.array([not platform or platform in each for each in own], np.bool_)

        return FetchSchedule(
            me=self.me,
            now=now,
            rows={node: row for row, node in enumerate(nodes)},
            reach=cache(partial(self._reach, table, in_orbit, now)),
            is_in_orbit=side_of,
            needs=needs,
            in_orbit=in_orbit,
            asks_peers=np.array(
                [self.cluster.directory.knows(node) for node in nodes],
                np.bool_,
            ),
            holders=self._holders(lots, bookings, now),
        )

    def _holders(
        self, lots: Sequence[Lot], bookings: Mapping[NodeId, Sequence[Booking]], now: Instant
    ) -> dict[Cid, Holders]:
        """Return the live holders of the lots' blobs, each with the time from which it has one."""
        cids = dict.fromkeys(blob.cid for lot in lots for blob in lot.blobs)
        known = {cid: dict.fromkeys(self.context.blob_holders.of(cid), now) for cid in cids}
        for node, booked in bookings.items():
            for booking in booked:
                for cid in booking.brought if booking.ready_at > now else ():
                    if cid in known:
                        known[cid][node] = booking.ready_at
        suspects = self.cluster.directory.suspects
        return {
            cid: tuple(holder for holder in times.items() if holder[0] not in suspects)
            for cid, times in known.items()
        }

    def _reach(
        self, table: CandidateTable, in_orbit: Mask, now: Instant, source: NodeId
    ) -> HolderRoutes:
        """Estimate the routes from a holder to all candidates.

        Rates are looked up only for the nearest candidate in orbit and the nearest on the ground,
        unless a standing link is thin, so that one route tells nothing about another.
        """
        router = self.router
        delays = router.peek_delays_from(source, now)
        trips = np.array([delays.get(node, UNPLANNED_NS) for node in table.nodes], np.int64)
        is_late = PLACEMENT.are_gaps(trips) | PLACEMENT.are_gaps(table.to_ns)
        begin_ns = np.where(is_late, np.maximum(trips, table.to_ns), table.to_ns + 2 * trips)
        ns_a_byte = np.zeros(len(trips))
        windows = np.full(len(trips), WINDOW_FIRST, np.int64)
        groups = [np.flatnonzero(side & (trips > 0)) for side in (in_orbit, ~in_orbit)]
        if router.thin_links:
            groups = [np.array([row]) for group in groups for row in group]
        for rows in groups:
            if len(rows):
                nearest = table.nodes[int(rows[trips[rows].argmin()])]
                if route := router.predict(source, nearest, now):
                    ns_a_byte[rows], windows[rows] = self._pace(route)
        return HolderRoutes(begin_ns, ns_a_byte, np.where(is_late, 0, 2 * trips), windows)

    def _pace(self, route: Prediction) -> tuple[float, int]:
        """Return a route's time for one byte, or 0 if it is unknown, and its initial window."""
        router = self.router
        rate_bps = bottleneck_bps(router, route)
        if rate_bps == math.inf:
            return 0.0, WINDOW_FIRST
        budget = min(map(self.cluster.directory.budget_of, route.path))
        return 8 * SECOND / rate_bps, initial_window_at(rate_bps, 2 * route.travel_ns, budget)

    def with_link_costs(self, table: CandidateTable, now: Instant) -> CandidateTable:
        """Return the table with each candidate's outgoing link and its backlog and rate added."""
        first_hops = self._current_first_hops(now)
        for node in table.nodes:
            if node not in first_hops:
                first_hops[node] = self.router.first_hop_to(node, now)
        exits = [first_hops[node] for node in table.nodes]
        links = sorted({link for link in exits if link is not None})
        number: dict[NodeId | None, int] = {None: -1, **{link: i for i, link in enumerate(links)}}
        over = np.array([number[link] for link in exits], np.int64)
        load = self.router.link_load
        queues = [load.queue_ns(link, now) for link in links]
        byte_times = [load.byte_time_ns(link, now) for link in links]
        # Nodes that need no link have index -1, which selects the appended zero.
        ns_a_byte = np.array([*byte_times, 0.0], np.float64)[over]
        if self.router.thin_links:
            measured = [self._measured_byte_ns(node, now) for node in table.nodes]
            ns_a_byte = np.maximum(ns_a_byte, measured)
        return table._replace(
            over=over,
            queue_ns=np.array([*queues, 0], np.int64)[over],
            ns_a_byte=ns_a_byte,
        )

    def _current_first_hops(self, now: Instant) -> dict[NodeId, NodeId | None]:
        delays = self.router.delays_from(self.me, now)
        if delays is not self._delays:  # the router creates a new table every second
            self._delays = delays
            self._first_hops = {}
        return self._first_hops
