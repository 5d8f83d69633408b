"""The durations on which the roles of a job must agree."""

from protocols.types import MILLISECOND, SECOND, Instant

BATCH_NS = 50 * MILLISECOND
"""Target run time of a batch per slot, and the longest run time of a shard that is batched.

It is also the longest that a node delays a result in order to report it with others.
"""

FETCH_NS = 60 * SECOND
"""Timeout for fetching one of a job's blobs, such as an input, a checkpoint or a result."""


def earliest(*deadlines: Instant | None) -> Instant | None:
    """Return the earliest of the deadlines that are set, or None if none is."""
    first = None
    for at in deadlines:
        if at is not None and (first is None or at < first):
            first = at
    return first
