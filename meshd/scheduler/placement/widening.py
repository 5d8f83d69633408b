"""Decides when a job with more shards than its nearest nodes have slots should use farther nodes.

Such a job would run in waves. It is widened while the wait for the later waves exceeds the time to
move its data. With a contact plan the broker then considers more candidates, and in a lattice the
coordinator starts child jobs.
"""

from collections.abc import Iterable

from meshd.scheduler.placement.candidates import Candidate
from protocols.types import SECOND, Duration

WIDE_RUN_NS = 2 * SECOND
"""Shortest run time of a shard for which a job is widened.

A coordinator places a few hundred shards a second, so shorter ones could not fill more nodes. The
limit is above the default estimate, so a job without an estimate is not widened on a guess.
"""

CANDIDATES_PER_SHARD = 2
"""Maximum number of candidates for each shard of a widened job, since some of them are busy."""


def is_worth_widening(shards: int, slots: int, run_ns: Duration, moving_ns: Duration) -> bool:
    """Return whether the last of some shards would wait longer for `slots` than a move takes."""
    earlier_waves = (shards - 1) // max(1, slots)
    return run_ns >= WIDE_RUN_NS and earlier_waves * run_ns > moving_ns


def free_slots(candidates: Iterable[Candidate]) -> int:
    """Return the number of slots in which the candidates that are in contact could start now."""
    idle = (each for each in candidates if not each.wait_ns and not each.is_away)
    return sum(each.slots if each.free is None else each.free for each in idle)
