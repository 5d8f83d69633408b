"""Failed runs that are no fault of the program: a full store, or a damaged blob.

Neither costs one of the shard's retries. A lack of room is waited out until the job's deadline.
Damage is excused only a few times, because a disk may damage every copy.
"""

from __future__ import annotations

from meshd.base.waits import Backoff
from meshd.core.storage import DAMAGED
from meshd.network.blobs.repairs import Repairs
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.stages import INPUT_ERRORS
from protocols.types import MINUTE, SECOND, Cid, NodeId

STORE_FAILED = "store-failed"
"""The code of a write that has failed for a reason other than room, which may or may not pass."""

FULL = ("store-full", "disk-full", "sink-full", STORE_FAILED)
"""The error codes for which a shard, or the delivery of its result, waits."""

FULL_BACKOFF = Backoff(2 * SECOND, 2 * MINUTE)
"""Delay before a node that had no room gets the same shard or result again."""

STORE_FAILURES_MAX = 8
"""Number of a shard's runs that may end with "store-failed" before each counts as a failure."""

DAMAGES_MAX = 3
"""Number of a shard's runs that may meet a damaged blob before each counts as a failure."""


class Damage:
    """Judges the failures of runs that name a blob, on the job's coordinator."""

    def __init__(self, me: NodeId, repairs: Repairs | None) -> None:
        self._me = me
        self._repairs = repairs

    def was_damaged(self, cid: Cid) -> bool:
        """Return whether this node's copy of a blob has been damaged."""
        return self._repairs is not None and self._repairs.pins.was_damaged(cid)

    def is_beyond_repair(self, cid: Cid) -> bool:
        """Return whether this node's copy of a blob is damaged, and nothing is replacing it."""
        return self._repairs is not None and self._repairs.is_beyond_repair(cid)

    def cause_of(self, job: ActiveJob, number: int, code: str, message: str) -> Cid | None:
        """Return the damaged blob that has made a run fail, or None if it had another cause.

        An earlier stage's output that cannot be fetched is merely missing, and is made again.
        """
        cid = Cid(message.removeprefix("blob "))
        producers = map(job.result_of, job.spec_of(number).takes)
        if code != DAMAGED and any(row and row.output == cid for row in producers):
            return None
        is_known = cid == job.watches[number].damaged or self.was_damaged(cid)
        return cid if code == DAMAGED or (code in INPUT_ERRORS and is_known) else None

    def is_fatal(self, job: ActiveJob, number: int, cid: Cid, code: str) -> bool:
        """Return whether a row needs a damaged blob of which no sound copy can be found."""
        shard = job.spec_of(number)
        if shard.held_by in (None, self._me) or cid != shard.input:
            return self.is_beyond_repair(cid) and (cid == shard.input or cid in job.blobs)
        return code == "blob-missing" and cid == job.watches[number].damaged


def name_of_blob(job: ActiveJob, number: int, cid: Cid) -> str:
    """Return the words by which a user knows one of the blobs of a row."""
    shard = job.spec_of(number)
    work = job.row.spec.work(shard)
    index = job.shard_of(number)
    if cid == shard.input:
        names = job.row.input_names
        return f"the input of shard {index} ({(names and names[index]) or cid})"
    if cid == job.shards[number].output:
        return f"the output of shard {index}"
    if cid == work.model:
        return f"the job's model or program ({cid})"
    paths = (file.path for file in work.files if file.cid == cid)
    return f"the file {next(paths, cid)}"
