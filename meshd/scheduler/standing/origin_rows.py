"""The state of a standing job on its origin, in memory and in the store."""

from collections import Counter
from dataclasses import dataclass, field

import msgspec
from msgspec import msgpack

from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from protocols.standing import FileOutcome, StandingOrder
from protocols.types import Cid, Instant, JobId, NodeId

COLLECTED_MAX = 100_000
"""Maximum number of results that an origin keeps for one standing job.

The oldest is then forgotten if it has been released. Otherwise new results wait on their members.
"""


class StandingRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of a standing job on its origin."""

    order: StandingOrder
    begun_at: Instant
    stopped: bool = False
    released: int = 0
    """The number of the last result whose blobs have been released."""
    expired: int = 0
    """Number of results up to `released` that the retention has deleted since a user last did."""
    replaced_at: Instant = 0
    """The time of a user's latest replacement, even by the same program, or 0 if there was none."""


STANDING_JOB_ROW = RowKind("standing-job/", packed(StandingRow), RowPolicy.DATA)
"""A `StandingRow`. The job's name follows the prefix."""


class MemberRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of a node that is to run a standing job."""

    job: str
    node: NodeId
    state: str = "ordered"
    """The state in the node's latest report, or "ordered" before the first."""
    skipped: int = 0
    version: int = 0
    """The version of the program that the node runs, or 0 if that is not known."""
    incarnation: int | None = None
    """The latest incarnation that the node has reported, or None before the first."""
    collected_through: Instant | None = None
    """The latest `published_at` of the node's confirmed results whose records have been dropped."""


MEMBER_ROW = RowKind("standing-member/", packed(MemberRow), RowPolicy.SOFT_STATE)
"""A `MemberRow`. The job's name and the node follow the prefix."""


class CollectedResult(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of one file's result, or of its failure, on the job's origin."""

    job: str
    number: int
    """The position of the result in the order of arrival, counted from 1."""
    node: NodeId
    arrived_at: Instant
    outcome: FileOutcome
    steady_at: Instant | None = None
    """The steady time of the arrival, or None if that is `arrived_at`."""

    @property
    def stored_at(self) -> Instant:
        """The steady time from which the result's age counts."""
        return self.arrived_at if self.steady_at is None else self.steady_at

    @property
    def key(self) -> str:
        return f"{COLLECTED_ROW.prefix}{self.job}/{self.number}"

    def persist(self) -> Persist:
        return Persist(self.key, msgpack.encode(self))


COLLECTED_ROW = RowKind("standing-result/", packed(CollectedResult), RowPolicy.DATA)
"""A `CollectedResult`. The job's name and the number follow the prefix."""


@dataclass(slots=True, eq=False)
class MemberProgress:
    """An origin's view of one node that runs a standing job."""

    row: MemberRow
    heard_at: Instant | None = None
    waiting: int = 0
    """Number of files whose runs had not ended at the latest report."""
    uncollected: int = 0
    """Number of results that the node still holds, as far as its latest report tells."""
    code: str = ""
    """The reason why the latest result could not be collected, or "" if it was."""
    announced: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The results that the node has announced and that are not collected yet, oldest first."""
    fetching: dict[JobId, set[Cid]] = field(default_factory=dict)
    """The blobs that each result which is being fetched still lacks."""
    unconfirmed: list[JobId] = field(default_factory=list)
    """The stored results whose confirmation waits for further ones."""
    numbers: dict[JobId, int] = field(default_factory=dict)
    """The number of each of the node's results by its task, which identifies a repeated one."""
    ordered: int = 0
    """The highest version of the program that the node has reported."""
    issued_at: Instant | None = None
    """The `issued_at` of the order with that version."""

    def conflicts_with(self, order: StandingOrder) -> bool:
        """Return whether the node has another order, because of which it ignores this one."""
        if self.ordered == order.version:
            return self.issued_at not in (None, order.issued_at)
        return self.ordered > order.version

    @property
    def state(self) -> str:
        return self.row.state

    @property
    def key(self) -> str:
        return f"{MEMBER_ROW.prefix}{self.row.job}/{self.row.node}"

    def persist(self) -> Persist:
        return Persist(self.key, msgpack.encode(self.row))


@dataclass(slots=True)
class BlobRepair:
    """The attempts to fetch a lacking blob from a job's members. Times are on the steady clock."""

    silent_since: Instant
    """The start of the repair, or the latest failure that was not a timeout."""
    asked: NodeId | None = None
    """The member that the running fetch names, or None while no fetch runs."""
    retry_at: Instant = 0
    """The time of the next fetch, if none runs."""
    failures: int = 0
    code: str = ""
    """The reason why the latest fetch has failed, or "" if none has."""
    denials: Counter[NodeId] = field(default_factory=Counter)
    """Number of times that each member has proved to have no good copy."""


@dataclass(slots=True)
class StandingJob:
    """The in-memory state of a standing job on its origin."""

    name: str
    row: StandingRow
    members: dict[NodeId, MemberProgress] = field(default_factory=dict)
    results: dict[int, CollectedResult] = field(default_factory=dict)
    """The results by number, in ascending order. Released ones may have been forgotten."""
    sizes: dict[int, int] = field(default_factory=dict)
    """The bytes of each result that has not been released, by number."""
    size_bytes: int = 0
    """The sum of `sizes`."""
    repairing: dict[Cid, BlobRepair] = field(default_factory=dict)
    """The damaged or vanished blobs that are being fetched from members, or wait for a retry."""
    is_replaced: bool = False
    """Whether a user has replaced the program since this node started.

    No member can then have a later program, whatever the clock has shown.
    """

    @property
    def last(self) -> int:
        """The number of the latest result, or 0 if there is none."""
        return next(reversed(self.results), 0)

    @property
    def unreleased(self) -> list[CollectedResult]:
        return [self.results[number] for number in self.sizes]

    @property
    def cids(self) -> list[Cid]:
        """The blobs of the program and of the unreleased results, once for each use."""
        kept = (cid for each in self.unreleased for cid in each.outcome.cids)
        return [*self.row.order.spec.cids, *kept]

    @property
    def repair_code(self) -> str:
        """The reason why the repair of a result has to be retried, or "" if none has."""
        program = self.row.order.spec.cids
        codes = [repair.code for cid, repair in self.repairing.items() if cid not in program]
        return "store-full" if "store-full" in codes else next(filter(None, codes), "")

    @property
    def awaited(self) -> list[CollectedResult]:
        """The unreleased results that are being repaired, oldest first."""
        results = self.unreleased if self.repairing else ()
        return [each for each in results if not self.repairing.keys().isdisjoint(each.outcome.cids)]

    def readable_after(self, cursor: int) -> int:
        """Return the number up to which a reader can go on before a result that is in repair."""
        return next((each.number - 1 for each in self.awaited if each.number > cursor), self.last)

    @property
    def has_ended(self) -> bool:
        """Whether the job is stopped on all members, so that no further result will arrive."""
        return self.row.stopped and all(each.state == "stopped" for each in self.members.values())

    @property
    def is_full(self) -> bool:
        return self.last - self.row.released >= COLLECTED_MAX

    def add(self, result: CollectedResult, size_bytes: int) -> None:
        self.results[result.number] = result
        if result.number > self.row.released:
            self.sizes[result.number] = size_bytes
            self.size_bytes += size_bytes
        if (member := self.members.get(result.node)) is not None:
            member.numbers[result.outcome.task] = result.number

    def forget(self, number: int) -> Persist:
        """Forget a released result, and return the deletion of its row."""
        result = self.results.pop(number)
        if (member := self.members.get(result.node)) is not None:
            member.numbers.pop(result.outcome.task, None)
        return Persist(result.key, None)

    def persist(self) -> Persist:
        return Persist(STANDING_JOB_ROW.prefix + self.name, msgpack.encode(self.row))
