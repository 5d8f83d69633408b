"""Judges whether a node can run a shard before its job's deadline and its own next outage."""

from collections.abc import Iterable, Iterator
from functools import cache

from meshd.cluster.outages import Outages
from meshd.cluster.tolerances import PLACEMENT
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease, RunState, is_piped
from meshd.scheduler.placement.slots import NEVER
from meshd.scheduler.power.forecast import UNFORESEEN_NS
from meshd.scheduler.power.supply import PowerSupply
from protocols.job import Decline, Offer
from protocols.outage import PlannedOutage
from protocols.types import SECOND, Duration, Instant, NodeId

RESULT_TRIPS = 3
"""Number of one-way trips until a result is at its sink: the report, a request and the output."""

NEAR_DEADLINE_NS = 300 * SECOND
"""Time to a deadline below which the trips of a result matter, and are worth looking up."""

OUTAGE_RETRY_NS = 5 * SECOND
"""Time for which a shard that was declined for an outage stays away, as that may be cancelled."""


def latest_start(offer: Offer, run_ns: Duration, trip_ns: Duration) -> Instant:
    """Return the latest start with which a shard's result is expected before its job's deadline.

    A delay that is a gap says nothing about the result's, so it is left out. An executor's worker
    has no result, and may start at any time. A shard of a job that was given up is always late.
    """
    if offer.is_given_up:
        return -NEVER
    if is_piped(offer):
        return offer.ends_at
    return_ns = 0 if PLACEMENT.is_gap(trip_ns) else RESULT_TRIPS * trip_ns
    return offer.ends_at - max(0, run_ns - offer.ran_ns) - return_ns


def untimely_decline(
    offer: Offer,
    run_ns: Duration,
    gpu_share: float,
    supply: PowerSupply,
    outage: PlannedOutage | None,
    now: Instant,
) -> Decline | None:
    """Return the answer to an offer that an outage or a lack of power rules out, or else None."""
    lease = (offer.job, offer.shard, offer.epoch)
    if outage:
        return Decline(*lease, "outage", now + OUTAGE_RETRY_NS)
    begins = supply.earliest(run_ns, now, offer.limits.slots, (), gpu_share)
    if begins is None or _is_powered_too_late(offer, run_ns, begins, now):
        return Decline(*lease, supply.shortage, begins or now + UNFORESEEN_NS)
    return None


def powered_too_late(
    shards: Iterable[HeldShard], supply: PowerSupply, now: Instant
) -> Iterator[tuple[Lease, Instant]]:
    """Yield the queued shards for which earlier runs have left no power in time, and its time."""
    earliest = cache(supply.earliest)
    for shard in shards:
        begins = earliest(shard.run_ns, now, shard.offer.limits.slots, (), shard.gpu_share)
        if begins is not None and _is_powered_too_late(shard.offer, shard.run_ns, begins, now):
            yield shard.lease, begins


def meeting_outage(
    shards: Iterable[HeldShard], outages: Outages, me: NodeId, now: Instant
) -> Iterator[Lease]:
    """Yield the running and queued shards that cannot finish before this node's next outage.

    A running shard that saves checkpoints stays until the last moment, because its progress is not
    lost. Any other leaves as soon as it is known to be too long.
    """
    stops_at = outages.work_ends_at(me, now)
    if stops_at is None:
        return
    for shard in shards:
        run_ns = round(shard.run_ns / shard.speed)
        if shard.state is RunState.RUNNING:
            ends_at = now if shard.offer.limits.checkpoint_s else shard.since + run_ns
            if max(now, ends_at) >= stops_at:
                yield shard.lease
        elif outages.obstacle(me, now, run_ns) is not None:
            yield shard.lease


def _is_powered_too_late(offer: Offer, run_ns: Duration, begins: Instant, now: Instant) -> bool:
    return begins > max(now, offer.ends_at - run_ns)
