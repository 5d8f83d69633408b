"""The queues in which a node's fetches wait for their turn at their sources."""

from collections.abc import Callable

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import TRANSFER
from meshd.core import CloseBlob, Effect
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.paths import pipeline_depth
from meshd.network.blobs.sources import BlobSource
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from protocols.types import Cid, Instant, NodeId


class FetchQueues:
    """All fetches of a node, each in the queue of exactly one source unless its blob was pushed.

    A queued fetch runs only while its source chooses it, and a source exists only while it has one.

    Args:
        run: Starts or resumes a fetch whose turn has come, and returns its effects.
    """

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        run: Callable[[BlobFetch, Instant], list[Effect]],
    ) -> None:
        self._cluster = cluster
        self._router = router
        self._rates = RouteRates(me, router)
        self._run = run
        self.fetches: dict[Cid, BlobFetch] = {}
        self.running: dict[Cid, BlobFetch] = {}
        """The fetches that have timers: those that their source has chosen, and pushed blobs."""
        self.pushes: set[Cid] = set()
        """The pushed blobs that are being written, which are in no source's queue."""
        self.unwanted: dict[Cid, BlobFetch] = {}
        """The fetches that continue only because other nodes wait for them."""
        self.sources: dict[NodeId, BlobSource] = {}
        self.changed: dict[NodeId, None] = {}
        """The sources at which the current event may have changed which fetches should run."""
        self.review_at: Instant | None = None
        """The earliest time at which the contact with any source has to be predicted anew."""

    def backlog_bytes(self, node: NodeId, priority: int) -> int:
        return self.sources[node].awaited_bytes(priority) if node in self.sources else 0

    def awaited_bytes(self, node: NodeId, priority: int, at: Instant) -> int:
        source = self.sources.get(node)
        if source is None or not source.is_in_gap or TRANSFER.is_gap(at - source.window.begin):
            return 0
        return source.awaited_bytes(priority)

    def enqueue(self, fetch: BlobFetch, now: Instant, *, is_first: bool = False) -> BlobSource:
        """Add a fetch to the queue of its source, and return the source."""
        source = self.sources.get(fetch.source)
        if source is None:
            source = BlobSource(fetch.source, self._router, self._cluster, self._rates, now)
            self.sources[fetch.source] = source
            self.note_review(source)
        source.add(fetch, is_first=is_first)
        fetch.queued_at = now
        if fetch.cid in self.running:
            source.running[fetch.cid] = fetch
        if fetch.cid in self.running or fetch.opened:
            source.opened[fetch.cid] = fetch
        self.fetches[fetch.cid] = fetch
        self.changed[fetch.source] = None
        return source

    def _dequeue(self, fetch: BlobFetch) -> None:
        self.sources[fetch.source].remove(fetch)
        self.changed[fetch.source] = None

    def remove(self, cid: Cid) -> BlobFetch | None:
        """Remove a running or queued fetch and return it, or return None if there is none."""
        if cid not in self.fetches:
            return None
        fetch = self.fetches.pop(cid)
        self.running.pop(cid, None)
        self.unwanted.pop(cid, None)
        if cid in self.pushes:
            self.pushes.remove(cid)
        else:
            self._dequeue(fetch)
        return fetch

    def move(self, fetch: BlobFetch, node: NodeId, now: Instant) -> None:
        """Continue a fetch from another source, with the pieces and the idle time that it has."""
        has_run = self.running.pop(fetch.cid, None) is not None
        if has_run:
            fetch.suspend(now)
        self._dequeue(fetch)
        fetch.move_to(node, now)
        self.enqueue(fetch, now, is_first=has_run)

    def restart(self, fetch: BlobFetch, now: Instant) -> BlobFetch:
        """Replace a fetch with one that has yet to ask the store for its pieces, and return it."""
        is_unwanted = fetch.cid in self.unwanted
        self.remove(fetch.cid)
        again = fetch.restarted()
        self.enqueue(again, now, is_first=True)
        if is_unwanted:
            self.unwanted[again.cid] = again
        return again

    def raise_priority(self, fetch: BlobFetch, priority: int, now: Instant) -> None:
        if priority <= fetch.priority:
            return
        is_queued = fetch.cid not in self.pushes
        if is_queued:
            self._dequeue(fetch)
        fetch.priority = priority
        if is_queued:
            self.enqueue(fetch, now, is_first=fetch.cid in self.running)

    def begin_push(self, fetch: BlobFetch) -> None:
        """Run a new or queued fetch outside all queues, because its blob has been pushed."""
        if fetch.cid in self.fetches:
            self._dequeue(fetch)
        self.fetches[fetch.cid] = self.running[fetch.cid] = fetch
        self.pushes.add(fetch.cid)

    def schedule(self, running_max: int, now: Instant) -> list[Effect]:
        """Start and suspend fetches at the sources that have changed, and drop idle sources."""
        effects: list[Effect] = []
        for node in self.changed:
            source = self.sources[node]
            depth = pipeline_depth(source.initial_window, len(self.sources))
            effects += self._run_chosen(source, max(running_max, depth), now)
            if source.is_empty:
                del self.sources[node]
        self.changed = {}
        if not self.sources:
            self.review_at = None
        return effects

    def _run_chosen(self, source: BlobSource, running_max: int, now: Instant) -> list[Effect]:
        """Run the fetches that a source chooses, and suspend its others.

        A suspended fetch still takes the pieces that it has requested. In a gap it also closes its
        partial blob, because the store can keep only a few of them open.
        """
        chosen = {fetch.cid: fetch for fetch in source.chosen(running_max)}
        for cid in source.running:
            if cid not in chosen:
                self.running.pop(cid).suspend(now)
        effects: list[Effect] = []
        if source.is_in_gap:
            for fetch in source.opened.values():
                fetch.close()
                effects.append(CloseBlob(fetch.name, keep=True))
            source.opened = {}
        for cid, fetch in chosen.items():
            if cid not in self.running:
                self.running[cid] = source.opened[cid] = fetch
                effects += self._run(fetch, now)
        source.running = chosen
        return effects

    def note_review(self, source: BlobSource) -> None:
        times = (self.review_at, source.review_at)
        self.review_at = min((at for at in times if at is not None), default=None)
