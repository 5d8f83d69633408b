"""The durations on which the roles of a job must agree."""

from meshd.base.waits import Backoff
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

BATCH_NS = 50 * MILLISECOND
"""Target run time of a batch per slot, and the longest run time of a shard that is batched.

It is also the longest that a node delays a result in order to report it with others.
"""

FETCH_NS = 60 * SECOND
"""Timeout for fetching one of a job's blobs, such as an input, a checkpoint or a result."""

LONG_LEASE_NS = 30 * SECOND
"""Lease duration for a shard that is estimated at `LONG_SHARD_NS` or more.

Its renewals would otherwise be most of a mesh's traffic. A dead holder is still noticed at once.
It is also the longest that a quiet lease lasts without a renewal (see `QUIET_SHARD_NS`).
"""

QUIET_SHARD_NS = 10 * SECOND
"""Expected run time from which a shard may get a quiet lease, which is renewed rarely.

A crash or a pause makes a holder suspect, a restart gives it a new presence, and a partition
removes its route. While the coordinator sees none of these, it extends the short lease by itself,
for up to `LONG_LEASE_NS` after a renewal. The holder watches for the same signs, and returns to
frequent renewals at the first one, so that a false alarm costs it no shard.
"""

QUIET_FACTOR = 5
"""Factor by which a quiet lease spaces out renewals: the ratio of the long to the usual lease."""

QUIET_REVIEW_NS = SECOND
"""Interval at which a coordinator consults the failure detector about its quiet leases."""

QUIET_EXTENSION_NS = 7 * SECOND // 2
"""Time for which a quiet lease lasts after a review that has found its holder in contact.

Neighbours notice a failure in about 2 s, so the sum is within the usual lease duration.
"""

RESTING_LEASE_NS = 5 * MINUTE
"""Duration of a resting lease, for which a holder asks once its shards have run long undisturbed.

Like a quiet lease, it relies on the failure detector, but its coordinator sets no timer to consult
it. At the first sign of trouble, the coordinator shortens the lease and the holder renews it.
"""

OUTCOME_BACKOFF = Backoff(2 * SECOND, 10 * MINUTE)
"""Delay before a node repeats its query for the end of a job, or its fetch of the results."""

OUTCOME_TRIES_MAX = 256
"""Maximum number of vain tries with a route to get a job's end or results, after each start."""


def earliest(*deadlines: Instant | None) -> Instant | None:
    """Return the earliest of the deadlines that are set, or None if none is."""
    first = None
    for at in deadlines:
        if at is not None and (first is None or at < first):
            first = at
    return first
