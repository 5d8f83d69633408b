"""Waivers: the named exceptions to the invariants, for faults that meshd does not promise to mask.

A check asks for a waiver only after it has failed, as in
`require(holds or waive(reached, Waiver.X, applies), ...)`. The count of a waiver is therefore the
number of failures that it has excused.

A job must complete if a majority of its guardians has survived. It must also complete if it was
acknowledged as durable and only a minority has lost it since. A destroyed, revoked, wiped or
restored guardian counts as lost until it has caught up. So does one that never received the job and
has restarted, because it may not vote, and one that a strict submission had not admitted when it
was cut short. A job with too few guardians must invite suitable neighbours on standing links within
25 s.

Packets and letters for a destroyed or revoked node need no waiver. They wait until they expire,
because no node can know that a loss is permanent. A report of such an expiry may still be on its
way if it was sent in the last two seconds of the run.
"""

from collections import Counter
from collections.abc import Mapping
from enum import StrEnum

from protocols.types import JobId, NodeId
from sim.engine.disk_loss import DiskLoss, raft_state_in

COUNT_PREFIX = "waived: "
"""Prefix of the labels under which waivers are counted among a run's coverage counters."""


class Waiver(StrEnum):
    """A reason for which a failed check is no violation. `docs/simulation/faults.md` lists them."""

    LOST_MAJORITY = "lost-majority"
    """A job's record is lost or stuck, with that job's own packets, shards and blobs, and the jobs
    that follow it wait. Its results at the sink are still checked.

    The waiver applies only if neither condition in the module's docstring holds, or a backup has
    brought back a job that all its other guardians have removed.
    """
    RESTORED_JOB = "restored-job"
    """A step of a job is repeated, such as an offer or a delivery. The job must still complete,
    unless it was cancelled, or its coordinator was its only guardian in the backup and has deleted
    its files since. Its removal may miss the guardians that the backup does not name.

    The waiver applies only if a backup brought back an older state of that job, or of the service
    whose turn it is, which no node can detect.
    """
    LOST_RESULTS = "lost-results"
    """A result or a published output is missing, a retention deletes a result of unknown age, or a
    standing job's result is that of a forgotten version. A job that waits for a maker that is gone
    keeps its own packets and blobs meanwhile.

    The waiver applies only if a lost or restored disk held results of that job, that output or that
    version.
    """
    LOST_SERVICE = "lost-service"
    """A service stalls or repeats a turn.

    The waiver applies only if its node or half its guardians lost their disks, or one was rolled
    back.
    """
    LOST_MODEL = "lost-model"
    """A served model vanishes, or a stopped one returns.

    The waiver applies only if the node that served or stopped it lost its disk, or was revoked.
    """
    LOST_RESIDENT = "lost-resident"
    """A node lacks the latest version of a resident program.

    The waiver applies only if the program's origin has lost that version or its record of the node
    with its disk, if no node has one of its files after a disk was lost or restored, or if the node
    has forgotten a takeover.
    """
    LOST_LETTERS = "lost-letters"
    """A letter is lost, repeated or held back.

    The waiver applies only if a lost disk held that letter or its stream's position, or its
    receiver was destroyed.
    """
    LOST_PACKETS = "lost-packets"
    """A durable packet may vanish, because the only disk that held it was lost."""
    LOST_SEQUENCE = "lost-sequence"
    """A gossip sequence number may be reused.

    The waiver applies only if its author lost its disk, or crashed after a sick disk had kept it
    from reserving that number.
    """
    UNKNOWN_CHARGE = "unknown-charge"
    """A node overestimates its charge, or work takes its battery below its floor.

    The waiver applies only if the node lost its disk or its last save of the charge, or its clock
    was wrong.
    """
    FULL_DISK = "full-disk"
    """Files of a standing job still wait, or their results wait on their node, or a job still runs.
    It never excuses a failure or a lost result.

    The waiver applies only if the node or the submitter has pinned over 90% of its store at the
    end, or the rest of the node's store is smaller than one result. For an ordinary job, the data
    that users keep leaves its sink no room for a result, or too few nodes have room for its files.
    """
    DAMAGED_BLOB = "damaged-blob"
    """A run starts without a blob, a job fails with `blob-damaged`, or a result has no blob at its
    sink. A version of a resident program cannot start, if no node has a good copy of its file.

    The waiver applies only if a store has deleted that very blob as damaged, and has not got it
    back.
    """
    UNVERIFIED_RESULT = "unverified-result"
    """A result may be wrong, because a node falsified it and the job did not ask to verify it."""
    LYING_NODE = "lying-node"
    """Others may believe what a Byzantine node has signed about its own addresses and links."""
    WRONG_CLOCK = "wrong-clock"
    """A live node is declared dead.

    The waiver applies only if two clocks, or a clock and the true time, were further apart than the
    tolerance.
    """
    DORMANT_SITES = "dormant-sites"
    """A node may miss a path through satellites that the simulation keeps dormant."""


def waive(reached: Counter[str], waiver: Waiver, applies: bool = True) -> bool:
    """Count a use of a waiver in the coverage counters if it `applies`, and return `applies`."""
    if applies:
        reached[COUNT_PREFIX + waiver] += 1
    return applies


def waivers_in(reached: Mapping[str, int]) -> dict[str, int]:
    """Return the number of uses of each waiver that occurs in a run's coverage counters."""
    counts = {waiver.value: reached.get(COUNT_PREFIX + waiver, 0) for waiver in Waiver}
    return {name: count for name, count in counts.items() if count}


class JobAmnesia:
    """Decides whether lost disks excuse a breach of a job's safety properties.

    Raft assumes that disks keep what they acknowledged. An empty disk at a minority of the
    guardians excuses nothing. An older copy of the job does, because no node can recognise it.
    """

    def __init__(self, reached: Counter[str]) -> None:
        self._reached = reached
        self._losses: list[DiskLoss] = []
        self._without_majority: set[JobId] = set()
        self._losers: dict[JobId, set[NodeId]] = {}

    def record(self, loss: DiskLoss) -> None:
        self._losses.append(loss)
        for job in sorted(loss.jobs):
            losers = self._losers.setdefault(job, set())
            losers.add(loss.node)
            state = raft_state_in(loss.rows, job)
            if not state.members or not state.is_majority(set(state.voters) - losers):
                self._without_majority.add(job)

    def excuses(self, job: JobId) -> bool:
        """Return whether a waiver applies to a job, and count it if so."""
        is_restored = any(job in loss.stale_jobs or loss.repeats_turn(job) for loss in self._losses)
        return waive(self._reached, Waiver.RESTORED_JOB, is_restored) or waive(
            self._reached, Waiver.LOST_MAJORITY, job in self._without_majority
        )
