"""Judges whether a node can run a shard before its job's deadline and its own next outage."""

from collections.abc import Iterable, Iterator
from functools import cache

from meshd.cluster.tolerances import PLACEMENT
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease, is_piped
from meshd.scheduler.power.forecast import UNFORESEEN_NS
from meshd.scheduler.power.supply import PowerSupply
from protocols.job import Decline, Offer
from protocols.types import SECOND, Duration, Instant

RESULT_TRIPS = 3
"""Number of one-way trips until a result is at its sink: the report, a request and the output."""

NEAR_DEADLINE_NS = 300 * SECOND
"""Time to a deadline below which the trips of a result matter, and are worth looking up."""

OUTAGE_RETRY_NS = 5 * SECOND
"""Time for which a shard that was declined for an outage stays away, as that may be cancelled."""


def latest_start(offer: Offer, run_ns: Duration, trip_ns: Duration) -> Instant:
    """Return the latest start with which a shard's result is expected before its job's deadline.

    A delay that is a gap says nothing about the result's, so it is left out. An executor's worker
    has no result, and may start at any time.
    """
    if is_piped(offer):
        return offer.ends_at
    return_ns = 0 if PLACEMENT.is_gap(trip_ns) else RESULT_TRIPS * trip_ns
    return offer.ends_at - max(0, run_ns - offer.ran_ns) - return_ns


def untimely_decline(
    offer: Offer, run_ns: Duration, supply: PowerSupply, now: Instant, *, meets_outage: bool
) -> Decline | None:
    """Return the answer to an offer that an outage or a lack of power rules out, or else None."""
    lease = (offer.job, offer.shard, offer.epoch)
    if meets_outage:
        return Decline(*lease, "outage", now + OUTAGE_RETRY_NS)
    begins = supply.earliest(run_ns, now, offer.limits.slots)
    if begins is None or _is_powered_too_late(offer, run_ns, begins, now):
        return Decline(*lease, supply.shortage, begins or now + UNFORESEEN_NS)
    return None


def powered_too_late(
    shards: Iterable[HeldShard], supply: PowerSupply, now: Instant
) -> Iterator[tuple[Lease, Instant]]:
    """Yield the queued shards for which earlier runs have left no power in time, and its time."""
    earliest = cache(supply.earliest)
    for shard in shards:
        begins = earliest(shard.run_ns, now, shard.offer.limits.slots)
        if begins is not None and _is_powered_too_late(shard.offer, shard.run_ns, begins, now):
            yield shard.lease, begins


def _is_powered_too_late(offer: Offer, run_ns: Duration, begins: Instant, now: Instant) -> bool:
    return begins > max(now, offer.ends_at - run_ns)
