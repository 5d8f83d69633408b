"""The fetches that wait at each source of blobs, and the choice of those that may run.

Scheduling is by strict priority with preemption, and first come, first served within a priority. No
fetch runs while its source is behind a predicted gap. A fetch that does not run has no timer, so
only the number of sources costs CPU time.
"""

from collections import OrderedDict
from itertools import accumulate, islice
from math import inf

from meshd.cluster.cluster import Cluster
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.paths import WINDOW_FIRST, DeliveryRate
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import THIN_BPS, RouteRates, piece_bytes_at
from meshd.routing.router import Router
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

SHARED_NS = SECOND
"""Transmission time of the blobs that may share a pass. Later blobs wait for their turn."""

FIRST_PIECES_NS = 4 * SECOND
"""Transmission time of the first pieces of all running fetches, which limits their number."""

THIN_SLOWDOWN = 3
"""Factor by which other traffic may slow a transfer on a thin route before it counts as late."""

WANT_BYTES = 120
"""Typical payload of a request for pieces, plus the acknowledgement of one piece."""

BEGUN_MAX = 16
"""Number of the oldest fetches of a priority that are searched for blobs of known size."""

REVIEW_GAP_NS = SECOND
"""Minimum interval between the predictions of a source's contacts that route changes trigger."""


class BlobSource:
    """The queue of fetches from one node, and the predicted contact with that node."""

    def __init__(
        self, node: NodeId, router: Router, cluster: Cluster, rates: RouteRates, now: Instant
    ) -> None:
        self.node = node
        self._router = router
        self._cluster = cluster
        self._rates = rates
        self._queues: dict[int, OrderedDict[Cid, BlobFetch]] = {}
        """All fetches from the node, whether they run or not, by priority and then by age."""
        self.running: dict[Cid, BlobFetch] = {}
        self.opened: dict[Cid, BlobFetch] = {}
        """The fetches that have run since the last gap, and may hold a partial blob open."""
        self.delivery = DeliveryRate()
        self.initial_window = WINDOW_FIRST
        """The route's latest initial window in pieces, which the running fetches share."""
        self.silent_since = now
        """Time of the node's last answer, or the start of the contact if that is later."""
        self.answers = 0
        self.review(now)

    @property
    def is_empty(self) -> bool:
        return not self._queues

    @property
    def is_thin(self) -> bool:
        """Whether the route was thin in either direction when it was last predicted."""
        return self.rate_bps < THIN_BPS or self.request_ns > 0

    def fetches(self) -> list[BlobFetch]:
        """Return all fetches from the node, whether they run or not."""
        return [fetch for queue in self._queues.values() for fetch in queue.values()]

    def add(self, fetch: BlobFetch, *, is_first: bool = False) -> None:
        """Queue a fetch behind the others of its priority, or else ahead of them."""
        queue = self._queues.setdefault(fetch.priority, OrderedDict())
        queue[fetch.cid] = fetch
        queue.move_to_end(fetch.cid, last=not is_first)

    def remove(self, fetch: BlobFetch) -> None:
        queue = self._queues[fetch.priority]
        del queue[fetch.cid]
        if not queue:
            del self._queues[fetch.priority]
        self.running.pop(fetch.cid, None)
        self.opened.pop(fetch.cid, None)

    def on_answer(self, now: Instant) -> None:
        self.silent_since = max(self.silent_since, now)
        self.answers += 1

    def review(self, now: Instant) -> None:
        """Predict the present or next contact with the node."""
        self.window = self._router.exchange_window(self.node, now)
        self.is_in_gap = now < self.window.begin
        if self.is_in_gap:
            self.silent_since = self.window.begin
            self.initial_window = WINDOW_FIRST
        self.review_at = self.window.begin if self.is_in_gap else self.window.finish
        """Time at which the prediction has to be repeated, or None if it never has to."""
        self._reviewed_at = now
        self._ends_in_gap: bool | None = None
        self.rate_bps = self.window.rate_bps
        """The rate of the slowest known link on the path of the pieces."""
        self.request_ns = 0
        """The transmission time of one request, or 0 unless its route is thin."""
        if not self.is_in_gap:
            if (from_bps := self._rates.from_bps(self.node, now)) < THIN_BPS:
                self.rate_bps = from_bps
            self.request_ns = self._rates.sending_ns(self.node, WANT_BYTES, now)
        # Where relays carry the pieces, each round trip moves one window, so they remain large.
        self.piece_bytes = piece_bytes_at(inf if self.window.wait_ns else self.rate_bps)
        """The size of the pieces to request."""

    def on_routes_changed(self, now: Instant) -> None:
        """Bring the next review forward."""
        soon = max(now, self._reviewed_at + REVIEW_GAP_NS)
        self.review_at = soon if self.review_at is None else min(self.review_at, soon)

    def hopeless(self, expired: BlobFetch, now: Instant) -> list[BlobFetch]:
        """Return the waiting fetches that time out together with a running one.

        These have waited for their own idle timeout while the node has answered nothing. If each
        had to run first, a long queue at a dead node would take hours to fail.
        """
        silent_since = max(self.silent_since, expired.carried_until)
        return [
            fetch
            for fetch in self.fetches()
            if fetch.cid not in self.running
            and max(silent_since, fetch.queued_at) + fetch.patience_ns <= now
        ]

    def awaited_bytes(self, priority: int) -> int:
        """Estimate the bytes that the fetches of at least this priority still have to receive.

        Only the first piece of a blob tells its size. A fetch that has not begun is taken to be as
        large as the latest blob of its priority whose size is known.
        """
        total = 0
        for rank, queue in self._queues.items():
            if rank >= priority:
                begun = [f for f in islice(queue.values(), BEGUN_MAX) if f.size is not None]
                total += sum((f.size or 0) - f.received_bytes for f in begun)
                total += (len(queue) - len(begun)) * ((begun[-1].size or 0) if begun else 0)
        return total

    @property
    def _piece_ns(self) -> Duration:
        """The transmission time of one piece on the slowest link, or 0 if unknown."""
        return transmission_ns(self.piece_bytes, self.rate_bps)

    def sending_ns(self, size_bytes: int) -> Duration:
        """Return the time to allow for a new request's pieces and for all outstanding ones."""
        pieces = sum(len(fetch.asked) for fetch in self.opened.values())
        pieces_ns = pieces * self._piece_ns + transmission_ns(size_bytes, self.rate_bps)
        slowdown = THIN_SLOWDOWN if self.rate_bps < THIN_BPS else 1
        return slowdown * pieces_ns + THIN_SLOWDOWN * len(self.opened) * self.request_ns

    def oversized_ns(self) -> Duration:
        """Return the time to allow for outstanding pieces that were sized for a faster route."""
        sizes = (piece.length for fetch in self.opened.values() for piece in fetch.asked.values())
        size_bytes = sum(size for size in sizes if size > self.piece_bytes)
        return self.sending_ns(size_bytes) if size_bytes else 0

    def carry_ns(self, now: Instant) -> Duration:
        """Return for how long relays have to carry a request that is sent now, and its response."""
        if not self.window.wait_ns:
            return 0
        window = self._router.exchange_window(self.node, now)
        return window.begin - now + window.wait_ns

    def fitting_window(self) -> int:
        """Return each running fetch's share of the bandwidth-delay product, in pieces.

        It is 0 for an unknown source, which is asked for no more than `WINDOW_BASE`.
        """
        if not self._cluster.directory.knows(self.node):
            return 0
        return self.delivery.window // max(1, len(self.running))

    def chosen(self, count_max: int) -> list[BlobFetch]:
        """Return the fetches that should run: the oldest of the highest priority.

        Before a gap, only as many run as are needed to fill the path. Large blobs that shared a
        pass could all remain incomplete until the next one.
        """
        if self.is_in_gap or not self._queues:
            return []
        first_ns = max(1, self._piece_ns, self.request_ns)
        count_max = max(1, min(count_max, FIRST_PIECES_NS // first_ns))
        fetches = list(islice(self._queues[max(self._queues)].values(), count_max))
        shared_bytes = self.rate_bps / 8 * SHARED_NS / SECOND
        for count, size in enumerate(accumulate(fetch.size or 0 for fetch in fetches[:-1]), 1):
            if size >= shared_bytes and self._is_before_gap():
                return fetches[:count]
        return fetches

    def _is_before_gap(self) -> bool:
        if self._ends_in_gap is None:
            end = self.window.finish
            self._ends_in_gap = (
                end is not None and self._router.exchange_window(self.node, end).begin > end
            )
        return self._ends_in_gap
