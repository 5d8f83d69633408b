"""Keeps the program and the collected results of a standing job on its origin's disk.

A result's blobs stay until a user or the retention releases them. Its record stays longer, because
the origin recognises a repeated announcement by it.
"""

from itertools import takewhile

from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.core import BlobFailed, BlobStored, BlobWanted, Effect, Note, OwnerKind
from meshd.core.storage import DAMAGED, Retention
from meshd.core.trust.trust import Trust
from meshd.network.blobs.choice import SOURCE_FAULTS
from meshd.network.blobs.pins import PinSet
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.standing import origin_rows
from meshd.scheduler.standing.member import RELEASE_NS
from meshd.scheduler.standing.origin_rows import (
    BlobRepair,
    CollectedResult,
    MemberProgress,
    StandingJob,
)
from protocols.standing import FileOutcome, StandingOrder, StandingReport
from protocols.types import HOUR, MINUTE, SECOND, Cid, Instant, NodeId

RECORD_NS = 7 * 24 * HOUR
"""Shortest time for which the record of a result is kept, which no delayed report outlives."""

ASKED_MAX = 8
"""Maximum number of members that are asked for a damaged blob."""

DENIALS_MAX = 3
"""Maximum number of fetches of a damaged blob in which one member lacks it or sends wrong data.

One is not enough, because a fetch that is shared with another request may name another node.
"""

REPAIR_BACKOFF = Backoff(10 * SECOND, 30 * MINUTE)
"""Delay before a damaged blob is requested again after its fetch has failed."""

SILENCE_NS = 30 * 24 * HOUR
"""Time without an answer after which a damaged blob is given up, as it holds back later results."""


class Collection:
    """Holds, repairs, releases and forgets what the standing jobs of an origin have stored."""

    def __init__(
        self, me: NodeId, cluster: Cluster, trust: Trust, stored: PinSet, retention: Retention
    ) -> None:
        self._trust = trust
        self._me = me
        self._cluster = cluster
        self._stored = stored
        self._holds = stored.holds
        self._retention = retention

    def size_of(self, outcome: FileOutcome) -> int:
        return sum(self._stored.sizes.get(cid, 0) for cid in outcome.cids)

    def hold(self, job: StandingJob, now: Instant) -> list[Effect]:
        """Hold the blobs of a new or restored job, and repair those that are not on the disk."""
        self._holds.declare(OwnerKind.STANDING_JOB, job.name, job.row.order.spec.cids)
        for result in job.unreleased:
            self._hold_result(job, result.number, result.outcome.cids)
        missing = sorted({cid for cid in job.cids if cid not in self._stored})
        job.repairing = {cid: BlobRepair(self._cluster.steady.read(now)) for cid in missing}
        return [effect for cid in missing for effect in self._repair(job, cid)]

    def _hold_result(self, job: StandingJob, number: int, cids: tuple[Cid, ...]) -> None:
        self._holds.declare(OwnerKind.STANDING_RESULT, (job.name, number), cids)

    def hold_arriving(self, member: MemberProgress) -> None:
        """Hold the results that are being fetched from a member, and no others of it."""
        cids = (cid for task in member.fetching for cid in member.announced[task].cids)
        self._holds.declare(OwnerKind.STANDING_RESULT, (member.row.job, member.row.node), cids)

    def remove(self, job: StandingJob) -> None:
        """Release all blobs of a job that has been deleted."""
        self._holds.release(OwnerKind.STANDING_JOB, job.name)
        for part in (*job.sizes, *job.members):
            self._holds.release(OwnerKind.STANDING_RESULT, (job.name, part))

    def set_order(self, job: StandingJob, order: StandingOrder) -> list[Effect]:
        """Store a job's new order, whose program takes the place of the old one."""
        job.row = replace(job.row, order=order)
        self._holds.declare(OwnerKind.STANDING_JOB, job.name, order.spec.cids)
        _end_needless_repairs(job)
        return [job.persist()]

    def add(self, job: StandingJob, result: CollectedResult) -> list[Effect]:
        """Store a result whose blobs have arrived."""
        self._hold_result(job, result.number, result.outcome.cids)
        job.add(result, self.size_of(result.outcome))
        oldest = result.number - origin_rows.COLLECTED_MAX
        return [result.persist(), *([job.forget(oldest)] if oldest in job.results else [])]

    # --- releasing and forgetting ---------------------------------------------------------------

    def release(self, job: StandingJob, through: int, now: Instant) -> list[Effect]:
        """Release the results up to a number, which a user has saved."""
        through = min(through, job.last)
        size_bytes = job.size_bytes
        self._release(job, through)
        expired = min(job.row.expired, job.row.released - through)
        job.row = replace(job.row, expired=expired)
        soon = self._cluster.steady.read(now) + self._cluster.pace.stretch(RELEASE_NS)
        for repair in job.repairing.values() if job.size_bytes < size_bytes else ():
            if repair.code == "store-full":
                repair.retry_at = min(repair.retry_at, soon)
        _end_needless_repairs(job)
        return [job.persist()]

    def _release(self, job: StandingJob, through: int) -> None:
        for number in list(takewhile(lambda each: each <= through, job.sizes)):
            job.size_bytes -= job.sizes.pop(number)
            self._hold_result(job, number, ())
        job.row = replace(job.row, released=max(job.row.released, through))

    def next_expiry(self, job: StandingJob) -> Instant | None:
        """Return when the retention next deletes one of a job's results, or None."""
        if not self._retention or not job.sizes:
            return None
        expiry = self._retention.expiry(job.results[next(iter(job.sizes))].stored_at)
        return None if expiry is None else self._cluster.steady.mission_time(expiry)

    def expire(self, job: StandingJob, now: Instant) -> list[Effect]:
        """Release the results beyond the retention. Its limit on size spares the newest."""
        steady = self._cluster.steady.read(now)
        before = job.row.released
        while self._retention and job.sizes:
            oldest = job.results[next(iter(job.sizes))]
            size_bytes = job.size_bytes if len(job.sizes) > 1 else 0
            if not self._retention.is_exceeded(oldest.stored_at, size_bytes, steady):
                break
            self._release(job, oldest.number)
        if job.row.released == before:
            return []
        job.row = replace(job.row, expired=job.row.expired + job.row.released - before)
        _end_needless_repairs(job)
        return [job.persist()]

    def forget_confirmed(
        self, job: StandingJob, member: MemberProgress, report: StandingReport, now: Instant
    ) -> list[Effect]:
        """Forget old released results of which a report proves that the member has deleted them.

        This needs a retention, or a job that removes its files. The latest result always stays,
        because the next one takes its number from it.
        """
        if not self._retention and not job.row.order.removes_files:
            return []
        is_idle = not report.waiting and not report.uncollected
        arrived_by = self._cluster.steady.read(now) - RECORD_NS

        def is_needless(number: int) -> bool:
            result = job.results[number]
            is_deleted = is_idle or result.outcome.published_at < report.oldest_at
            is_old = result.stored_at <= arrived_by and number < job.last
            return is_deleted and is_old and number <= job.row.released

        needless = list(takewhile(is_needless, member.numbers.values()))
        if not needless:
            return []
        dates = (job.results[number].outcome.published_at for number in needless)
        through = max(member.row.collected_through or 0, *dates)
        member.row = replace(member.row, collected_through=through)
        return [member.persist(), *map(job.forget, needless)]

    # --- damage ---------------------------------------------------------------------------------

    def on_damaged(self, job: StandingJob, cid: Cid, now: Instant) -> list[Effect]:
        """Ask the members for a damaged blob of the program or of an unreleased result."""
        if cid in job.repairing or cid not in job.cids:
            return []
        job.repairing[cid] = BlobRepair(self._cluster.steady.read(now))
        return self._repair(job, cid)

    def _holders(self, job: StandingJob, cid: Cid, repair: BlobRepair) -> list[NodeId]:
        """Return the members that may have a blob. They keep a result until they need the space."""
        makers = [each.node for each in job.unreleased if cid in each.outcome.cids]
        runners = [node for node, each in job.members.items() if each.state == "running"]
        others = (node for node in dict.fromkeys(makers or runners) if node != self._me)
        trusted = [node for node in others if not self._trust.is_revoked(node)]
        return [node for node in trusted[:ASKED_MAX] if repair.denials[node] < DENIALS_MAX]

    def _repair(self, job: StandingJob, cid: Cid) -> list[Effect]:
        """Fetch a lacking blob again, or give it up if no member is left to ask.

        A failed fetch has only the error of the member that it names, so the members take turns.
        """
        if cid not in job.repairing:  # Its result has just been given up because of another blob.
            return []
        repair = job.repairing[cid]
        nodes = self._holders(job, cid, repair)
        if not nodes:
            return self._give_up(job, cid)
        repair.asked = asked = nodes.pop(repair.failures % len(nodes))
        wait_ns = self._cluster.pace.stretch(FETCH_NS)
        priority = job.row.order.spec.priority
        is_program = cid in job.row.order.spec.cids
        kind = OwnerKind.STANDING_JOB if is_program else OwnerKind.STANDING_RESULT
        return [BlobWanted(cid, asked, wait_ns, priority, fallbacks=tuple(nodes), owner=kind)]

    def on_repaired(
        self, job: StandingJob, event: BlobStored | BlobFailed, now: Instant
    ) -> list[Effect]:
        """End the repair of a blob that is stored again, or plan the retry of a failed fetch."""
        cid = event.cid
        if isinstance(event, BlobStored):
            del job.repairing[cid]
            return []
        repair = job.repairing[cid]
        if repair.asked is None:
            return []
        steady = self._cluster.steady.read(now)
        if event.code != "fetch-timeout":
            repair.silent_since = steady
            repair.denials[repair.asked] += event.code in SOURCE_FAULTS
        repair.asked = None
        repair.code = event.code
        repair.retry_at = steady + REPAIR_BACKOFF.delay_ns(repair.failures)
        repair.failures += 1
        return [] if self._holders(job, cid, repair) else self._give_up(job, cid)

    def next_retry(self, job: StandingJob) -> Instant | None:
        """Return when one of a job's repairs is next retried or given up, or None."""
        times = [repair.silent_since + SILENCE_NS for repair in job.repairing.values()]
        times += [repair.retry_at for repair in job.repairing.values() if repair.asked is None]
        return self._cluster.steady.mission_time(min(times)) if times else None

    def retry(self, job: StandingJob, now: Instant) -> list[Effect]:
        """Retry the repairs that are due, and give up those whose members have stayed silent."""
        steady = self._cluster.steady.read(now)
        effects: list[Effect] = []
        for cid, repair in list(job.repairing.items()):
            if steady >= repair.silent_since + SILENCE_NS:
                effects += self._give_up(job, cid)
            elif repair.asked is None and steady >= repair.retry_at:
                effects += self._repair(job, cid)
        return effects

    def _give_up(self, job: StandingJob, cid: Cid) -> list[Effect]:
        """Turn the results that need a lost blob into errors. A user can store a program again."""
        job.repairing.pop(cid, None)
        effects: list[Effect] = []
        message = "the result was damaged on the disk of the job's origin, and had no other copy"
        for result in [each for each in job.unreleased if cid in each.outcome.cids]:
            outcome = result.outcome
            failure = replace(outcome, code=DAMAGED, message=message, output=None, out_files=())
            job.results[result.number] = lost = replace(result, outcome=failure)
            job.size_bytes -= job.sizes[result.number]
            job.sizes[result.number] = 0
            note = Note("standing-result-lost", {"job": job.name, "number": result.number})
            self._hold_result(job, result.number, ())
            effects += [lost.persist(), note]
        _end_needless_repairs(job)
        return effects


def _end_needless_repairs(job: StandingJob) -> None:
    """End the repairs of the blobs that neither the program nor an unreleased result uses."""
    for cid in sorted(job.repairing.keys() - job.cids) if job.repairing else ():
        del job.repairing[cid]
