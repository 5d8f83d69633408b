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

from __future__ import annotations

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
    """A job's record may be lost or stuck, because no majority of its guardians has survived."""
    RESTORED_JOB = "restored-job"
    """A step of a job may be repeated, because a backup brought back an older state of the job."""
    LOST_RESULTS = "lost-results"
    """Results may be missing, because the disk that had stored them was lost or restored."""
    LOST_SERVICE = "lost-service"
    """A service may stall or repeat a turn, because its node or its guardians lost its state."""
    LOST_MODEL = "lost-model"
    """A model may vanish or return, because the node that served or stopped it lost its state."""
    LOST_LETTERS = "lost-letters"
    """Letters may be lost, repeated or held back, because one of their two ends lost its disk."""
    LOST_PACKETS = "lost-packets"
    """A durable packet may vanish, because the only disk that held it was lost."""
    LOST_SEQUENCE = "lost-sequence"
    """A gossip sequence number may be reused, because its author lost its disk."""
    UNKNOWN_CHARGE = "unknown-charge"
    """A node may overestimate its charge, because it lost its last save or its clock jumped."""
    FULL_DISK = "full-disk"
    """A job may still wait, because what its nodes must keep leaves them no room."""
    DAMAGED_BLOB = "damaged-blob"
    """A blob may be missing, or a job fail for want of it, because that very blob was damaged."""
    UNVERIFIED_RESULT = "unverified-result"
    """A result may be wrong, because a node falsified it and the job did not ask to verify it."""
    LYING_NODE = "lying-node"
    """Others may believe what a Byzantine node has signed about its own addresses and links."""
    WRONG_CLOCK = "wrong-clock"
    """A live node may be declared dead, because clocks were further apart than is tolerated."""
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
