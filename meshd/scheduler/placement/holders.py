"""The choice of the nodes from which a shard's node fetches its blobs.

A blob can always be fetched from its origin. Every node that was offered a shard which reads the
blob is a further holder, so the blob needs to cross a slow link only once. The holders are kept in
`NodeContext.blob_holders`.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache, partial
from itertools import takewhile

from meshd.cluster.blob_holders import BlobHolders
from meshd.cluster.blob_traffic import is_in_orbit, total_traffic, traffic_along
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PLACEMENT
from meshd.network.context import NodeContext
from meshd.routing.route_cache import Delays
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.request import Blob, Lot
from protocols.bounds import HOLDERS_MAX, PUSHED_BYTES_MAX, SOURCED_BLOBS_MAX
from protocols.job import Source, Sources, Traffic
from protocols.platforms import best_platform, image_platforms_in, platform_in
from protocols.types import Duration, Instant, NodeId


def sources_for(context: NodeContext, lot: Lot, node: NodeId, now: Instant) -> Sources | None:
    """Return the largest blobs of a shard, each with its best holders besides the origin.

    A small blob is included only if the node has no route to its origin.

    Args:
        context: The context of the job's coordinator.
        node: The node that is offered the shard.

    Returns:
        None if no such blob has another holder, or if the node's release ignores sources.
    """
    router = context.router
    me = context.me
    sources: list[Source] = []
    for blob in sorted(needed_blobs(context.cluster, lot, node), key=lambda blob: -blob.size_bytes):
        if len(sources) >= SOURCED_BLOBS_MAX:
            break
        known = context.blob_holders.of(blob.cid)
        if blob.size_bytes <= PUSHED_BYTES_MAX and not (
            known and blob.origin and blob.origin not in router.delays_from(node, now)
        ):
            continue
        if peers := usable_peers(context.cluster, known, blob.origin or me, node):
            best = _best_first(context.cluster, peers, node, router.delays_from(node, now))[
                :HOLDERS_MAX
            ]
            sources += [Source(cid, tuple(best)) for cid in blob.parts or (blob.cid,) if best]
    return tuple(sources[:SOURCED_BLOBS_MAX]) or None


def record_offer(context: NodeContext, lot: Lot, node: NodeId, now: Instant) -> int:
    """Record that a node is about to fetch a shard's blobs, and return `sent_bytes` for it.

    A node that is out of contact is not recorded, because its offer may yet be withdrawn.
    """
    router = context.router
    me = context.me
    size_bytes = sent_bytes(context, lot, node, now)
    if not lot.blobs or PLACEMENT.is_gap(router.delays_from(me, now).get(node, 0)):
        return size_bytes
    for blob in needed_blobs(context.cluster, lot, node):
        if node != (blob.origin or me) and blob.size_bytes > PUSHED_BYTES_MAX:
            context.blob_holders.add(blob.cid, node)
    return size_bytes


def sent_bytes(context: NodeContext, lot: Lot, node: NodeId, now: Instant) -> int:
    """Return the number of bytes that a node will fetch from the coordinator for a shard."""
    router = context.router
    me = context.me
    size_bytes = lot.small_bytes
    for blob in needed_blobs(context.cluster, lot, node):
        known = context.blob_holders.of(blob.cid)
        if (blob.origin or me) == me and node not in known:
            sources = [me, *usable_peers(context.cluster, known, me, node)]
            if len(sources) > 1:
                sources = _best_first(context.cluster, sources, node, router.delays_from(node, now))
            size_bytes += blob.size_bytes if sources[:1] == [me] else 0
    return size_bytes


def predicted_traffic(
    context: NodeContext, sink: NodeId, runs: Iterable[tuple[Lot, NodeId]], now: Instant
) -> Traffic:
    """Predict the bytes that some runs move up, down and between satellites. No state changes.

    Args:
        context: The context of the job's coordinator.
        runs: Each shard with its node, in the order of placement. A blob that an earlier run has
            fetched is available from that run's node.
    """
    router = context.router
    me = context.me
    delays_from = cache(partial(router.peek_delays_from, at=now))
    brought = BlobHolders()
    moved: Counter[tuple[NodeId, NodeId]] = Counter()
    for lot, node in runs:
        moved[me, node] += lot.small_bytes
        moved[node, sink] += lot.delivered_bytes
        for blob in needed_blobs(context.cluster, lot, node):
            origin = blob.origin or me
            known = (*context.blob_holders.of(blob.cid), *brought.of(blob.cid))
            if node != origin and node not in known:
                holders = [origin, *usable_peers(context.cluster, known, origin, node)]
                best = _best_first(context.cluster, holders, node, delays_from(node)) or [origin]
                moved[best[0], node] += blob.size_bytes
                brought.add(blob.cid, node)
    parts = []
    for (source, target), size_bytes in moved.items():
        if size_bytes and source != target:
            route = router.predict(source, target, now)
            path = route.path if route else (source, target)
            parts.append(traffic_along(context.cluster.directory, path, size_bytes))
    return total_traffic(parts)


def needed_blobs(cluster: Cluster, lot: Lot, node: NodeId) -> Sequence[Blob]:
    """Return a shard's blobs without the layers and wheels for the platforms of other nodes."""
    offered = {blob.platform for blob in lot.blobs if blob.platform}
    if not offered:
        return lot.blobs
    own = platforms_of(cluster, offered, node)
    return [blob for blob in lot.blobs if not blob.platform or blob.platform in own]


def platforms_of(
    cluster: Cluster, offered: set[str], node: NodeId
) -> tuple[str | None, str | None]:
    """Return the offered platforms whose image and whose wheels a node uses, or None for each."""
    features = advertised_by(cluster, node)
    image = max(offered.intersection(image_platforms_in(features)), default=None)
    return image, best_platform(offered, platform_in(features))


def usable_peers(
    cluster: Cluster, holders: Sequence[NodeId], origin: NodeId, node: NodeId
) -> list[NodeId]:
    """Return the holders of a blob, besides its origin, from which a node may fetch it.

    A node is only sent to holders that came before it, so no two nodes wait for each other. A node
    whose presence is unknown fetches everything from the origin.
    """
    if not holders or not cluster.directory.knows(node):
        return []
    suspects = cluster.directory.suspects
    earlier = takewhile(lambda holder: holder != node, holders)
    return [holder for holder in earlier if holder != origin and holder not in suspects]


def _best_first(
    cluster: Cluster, holders: Sequence[NodeId], node: NodeId, delays: Delays
) -> list[NodeId]:
    """Sort the reachable holders of a blob by how well they would serve a node.

    Those in contact come first, then those that need no ground link, and then the nearest. The
    earliest of the best kind is always among the first two, because the others may still be
    fetching the blob themselves.
    """
    side = is_in_orbit(cluster.directory, node)

    def rank(holder: NodeId) -> tuple[bool, bool, Duration]:
        delay_ns = delays[holder]
        return (
            PLACEMENT.is_gap(delay_ns),
            is_in_orbit(cluster.directory, holder) != side,
            delay_ns,
        )

    ranks = {holder: rank(holder) for holder in holders if holder in delays}
    best = sorted(ranks, key=ranks.__getitem__)
    earliest = [holder for holder in ranks if ranks[holder][:2] == ranks[best[0]][:2]][:1]
    return list(dict.fromkeys([*best[:1], *earliest, *best]))
