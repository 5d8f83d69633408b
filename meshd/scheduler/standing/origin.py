"""The side of standing jobs that a user talks to: it sends the orders and collects the results.

An order is soft state. It is retransmitted until its member confirms it, and repeated when the
member restarts, so a member that has lost its disk takes the job up again. A member announces each
result until it is collected, so the origin stores nothing about a result before it is complete.
Results are numbered in the order of their arrival, which gives readers a cursor.

Only a removal makes members delete results. An origin that has lost its store, or was restored,
takes back each job that a member reports and that it does not know to be removed.
"""

from itertools import batched

from msgspec.structs import replace

import protocols
from meshd.cluster.conditions import Role
from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobStored,
    BlobWanted,
    Effect,
    Event,
    Note,
    OwnerKind,
    PayloadArrived,
    Persist,
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingResultsReleased,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.refusals import refusal
from meshd.core.storage import Retention
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.retries import RetryQueue
from meshd.routing.route_rates import THIN_BPS
from meshd.scheduler.jobs.coordinator.store import persist_first
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.job_ids import is_tagged, parse_id
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.placement.constraints import role_refusal
from meshd.scheduler.placement.job_keys import key_fault
from meshd.scheduler.standing.collection import Collection
from meshd.scheduler.standing.courier import ANSWER_BACKOFF, standing_courier
from meshd.scheduler.standing.ended_jobs import EndedJobs
from meshd.scheduler.standing.origin_rows import (
    COLLECTED_ROW,
    MEMBER_ROW,
    STANDING_JOB_ROW,
    CollectedResult,
    MemberProgress,
    MemberRow,
    StandingJob,
    StandingRow,
)
from protocols.bounds import NANOSECONDS_MAX
from protocols.errors import ProtocolError
from protocols.job import URGENT_PRIORITY
from protocols.packet_labels import PacketLabel
from protocols.record import Presence
from protocols.standing import (
    ORDER_PORT,
    OUTCOMES_MAX,
    FileOutcome,
    RecalledOrder,
    ResultsCollected,
    StandingMessage,
    StandingOrder,
    StandingRecall,
    StandingReport,
    StandingStop,
)
from protocols.types import HOUR, SECOND, Instant, JobId, NodeId

STANDING_JOBS_MAX = 64
"""Maximum number of standing jobs, running or stopped, of which one node is the origin."""

FETCH_WINDOW = 4
"""Number of urgent results, or else of routine results, that are fetched from a member at once."""

CONFIRMED_TOGETHER = OUTCOMES_MAX // 4
"""Number of results that are confirmed in one message over a thin route: half a member's window."""

CONFIRM_DELAY_NS = 5 * SECOND
"""Longest time for which a confirmation waits for others. A member's timeout is longer."""

REFRESH_NS = 6 * HOUR
"""Interval at which an order that has been answered is repeated, to show that its origin lives."""

_STEM_KEPT = 15
"""Number of characters of a job's name that fit before its tag in a name of 24."""

_VERSION_END = 1 << 39
"""Reported version from which on a report is not outbid, so that versions fit their wire field."""

_DATE_END = NANOSECONDS_MAX - HOUR
"""Reported `issued_at` from which on a report is not outbid, so that dates fit their wire field."""


class StandingOrigin:
    """Manages the standing jobs that were started on this node, and stores their results.

    Attributes:
        jobs: The jobs by name, including stopped ones. Callers must not modify them.
    """

    def __init__(self, context: NodeContext, trust: Trust, retention: Retention) -> None:
        me = self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._trust = trust
        self._pace = context.cluster.pace
        self._courier = standing_courier(
            me, PacketLabel.STANDING_ORDERS, ORDER_PORT, router, context.cluster
        )
        self._collection = Collection(me, context.cluster, trust, context.pins, retention)
        self._ownership = Ownership(me, trust)
        self.jobs: dict[str, StandingJob] = {}
        self._ended = EndedJobs()
        self._strays: dict[str, list[CollectedResult]] = {}
        """The stored results of each job whose own row was lost, until it is taken back."""
        self._fetching: dict[MemberProgress, None] = {}
        """The members from which results are being fetched."""
        self._confirm_at: dict[MemberProgress, Instant] = {}
        """The time at which each member's unconfirmed results are confirmed at the latest."""
        self.retries: RetryQueue[MemberProgress, StandingMessage] = context.retry_queues.new(
            self._courier, ANSWER_BACKOFF
        )
        """The next order or stop of each member, unless it has confirmed the stop."""
        self._review_at: Instant | None = None
        """The time of the node's start, until the retention has been applied after it."""

    def next_deadline(self) -> Instant | None:
        if self._review_at is not None:
            return self._review_at
        expiries = map(self._collection.next_expiry, self.jobs.values())
        retries = map(self._collection.next_retry, self.jobs.values())
        times = (self.retries.next_deadline(), *self._confirm_at.values(), *expiries, *retries)
        return min((at for at in times if at is not None), default=None)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PayloadArrived():
                return persist_first(self._on_payload(event, now))
            case StatementAccepted(author=node, body=Presence()):
                self._on_presence(node, now)
            case BlobStored() | BlobFailed():
                return persist_first(self._on_blob_event(event, now))
            case BlobDamaged(cid=cid):
                jobs = self.jobs.values()
                return [e for job in jobs for e in self._collection.on_damaged(job, cid, now)]
            case StandingJobWanted():
                return self._begin(event, now)
            case StandingJobStopped(name=name) if name in self.jobs:
                return self._stop(self.jobs[name], now)
            case StandingResultsReleased(name=name, through=through) if name in self.jobs:
                return self._collection.release(self.jobs[name], through, now)
            case StandingJobRemoved(name=name) if name in self.jobs:
                return self._remove(self.jobs[name], now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case TimerFired():
                return self._wake(now)
        return []

    def _on_presence(self, node: NodeId, now: Instant) -> None:
        """Repeat the answered orders of a node that may have restarted with other settings."""
        for job in self.jobs.values():
            member = job.members.get(node)
            if member and member in self.retries and not self.retries.was_tried(member):
                self.retries.add(member, now)

    def _on_blob_event(self, event: BlobStored | BlobFailed, now: Instant) -> list[Effect]:
        jobs = [job for job in self.jobs.values() if event.cid in job.repairing]
        effects = [each for job in jobs for each in self._collection.on_repaired(job, event, now)]
        members = list(self._fetching)
        return effects + [each for member in members for each in self._on_blob(member, event, now)]

    def _wake(self, now: Instant) -> list[Effect]:
        self._review_at = None
        due = [member for member, at in self._confirm_at.items() if at <= now]
        confirmations = [effect for member in due for effect in self._confirm(member, now)]
        expired = [each for job in self.jobs.values() for each in self._collection.expire(job, now)]
        retried = [each for job in self.jobs.values() for each in self._collection.retry(job, now)]
        return [*self._send_orders(now), *confirmations, *expired, *persist_first(retried)]

    # --- commands -------------------------------------------------------------------------------

    def _begin(self, wanted: StandingJobWanted, now: Instant) -> list[Effect]:
        name = wanted.name
        job = self.jobs.get(name)
        if wanted.replaces and job and not job.row.stopped:
            return self._replace(job, wanted, now)
        if wanted.replaces:
            unknown = Note("unknown-job", {"job": name})
            return self._restart(job, wanted, now) if job and job.has_ended else [unknown]
        if job or len(self.jobs) >= STANDING_JOBS_MAX:
            return [Note("job-exists" if job else "standing-full", {"job": name})]
        job = self.jobs[name] = StandingJob(name, StandingRow(self._first_order(wanted, now), now))
        self._strays.pop(name, None)
        rows = self._enlist(job, wanted.nodes, now)
        return [job.persist(), *rows, *self._collection.hold(job, now)]

    def _first_order(self, wanted: StandingJobWanted, now: Instant) -> StandingOrder:
        identity = identity_of(JobId(wanted.name), self._me, now)
        since = 0 if wanted.takes_existing else now
        spec = job_specs.decode(wanted.spec)
        return StandingOrder(identity, wanted.pattern, since, spec, 1, wanted.removes_files)

    def _enlist(self, job: StandingJob, nodes: tuple[NodeId, ...], now: Instant) -> list[Effect]:
        """Make some nodes the only members of a job, and schedule their orders."""
        job.members = {node: MemberProgress(MemberRow(job.name, node)) for node in nodes}
        for member in job.members.values():
            self.retries.add(member, now)
        return [member.persist() for member in job.members.values()]

    def _restart(self, job: StandingJob, wanted: StandingJobWanted, now: Instant) -> list[Effect]:
        """Start a job that has ended again, and go on numbering its results and versions.

        It gets a new identity, so that no delayed stop of the earlier one can end it.
        """
        tombstone = self._ended.add(job.row.order.job, now, is_removed=False)
        deletions = [self._dismiss(member) for member in job.members.values()]
        order = replace(self._first_order(wanted, now), version=job.row.order.version + 1)
        job.row = replace(job.row, stopped=False)
        rows = self._enlist(job, wanted.nodes, now)
        return [*tombstone, *deletions, *rows, *self._collection.set_order(job, order)]

    def _dismiss(self, member: MemberProgress) -> Persist:
        """End all work for a member, and return the deletion of its row."""
        self._fetching.pop(member, None)
        self._confirm_at.pop(member, None)
        self.retries.remove(member)
        return Persist(member.key, None)

    def _replace(self, job: StandingJob, wanted: StandingJobWanted, now: Instant) -> list[Effect]:
        """Give a job a new program, and any new nodes. An unchanged program keeps its version."""
        old = job.row.order
        spec = job_specs.decode(wanted.spec)
        order = replace(old, spec=spec, removes_files=wanted.removes_files)
        job.row = replace(job.row, replaced_at=max(now, job.row.replaced_at + 1))
        job.is_replaced = True
        for node in wanted.nodes:
            job.members.setdefault(node, MemberProgress(MemberRow(job.name, node)))
        return self._issue(job, order, now)

    def _issue(self, job: StandingJob, order: StandingOrder, now: Instant) -> list[Effect]:
        """Send an order to all members, with a new version unless they can take it as it is.

        After this node is restored from a backup, members may have versions that it has forgotten.
        """
        old = job.row.order
        members = job.members.values()
        if order != old or any(member.conflicts_with(old) for member in members):
            version = 1 + max([old.version, *(member.ordered for member in members)])
            dates = (member.issued_at + 1 for member in members if member.issued_at)
            job.row = replace(job.row, replaced_at=max([job.row.replaced_at, *dates]))
            order = replace(order, version=version, issued_at=job.row.replaced_at)
        effects = self._collection.set_order(job, order)
        for member in job.members.values():
            self.retries.add(member, now)
            if order.version != old.version:
                member.row = replace(member.row, state="ordered")
        return [*(member.persist() for member in job.members.values()), *effects]

    def _stop(self, job: StandingJob, now: Instant) -> list[Effect]:
        job.row = replace(job.row, stopped=True)
        for member in job.members.values():
            self.retries.add(member, now)
        return [job.persist()]

    def _remove(self, job: StandingJob, now: Instant) -> list[Effect]:
        """Delete a job. A member that misses the message learns it from its next report."""
        del self.jobs[job.name]
        self._collection.remove(job)
        keys = [STANDING_JOB_ROW.prefix + job.name, *(each.key for each in job.results.values())]
        effects = self._ended.add(job.row.order.job, now, is_removed=True)
        effects += [Persist(key, None) for key in keys]
        for node, member in job.members.items():
            effects.append(self._dismiss(member))
            effects.append(self._courier.send(node, StandingStop(job.row.order.job, True), now))
        return persist_first(effects)

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        self._ended.restore(rows)
        for key, value in rows:
            if key.startswith(STANDING_JOB_ROW.prefix):
                name = key.removeprefix(STANDING_JOB_ROW.prefix)
                self.jobs[name] = StandingJob(name, STANDING_JOB_ROW.decode(value))
        results: list[CollectedResult] = []
        for key, value in rows:
            if key.startswith(COLLECTED_ROW.prefix):
                results.append(COLLECTED_ROW.decode(value))
            elif key.startswith(MEMBER_ROW.prefix):
                row = MEMBER_ROW.decode(value)
                if row.job in self.jobs:
                    member = self.jobs[row.job].members[row.node] = MemberProgress(row)
                    if row.state != "stopped":
                        self.retries.add(member, now)
        for result in sorted(results, key=lambda result: result.number):
            if result.job in self.jobs:
                self.jobs[result.job].add(result, self._collection.size_of(result.outcome))
            else:
                self._strays.setdefault(result.job, []).append(result)
        # The retention waits for a timer, by which all that share a blob have pinned it.
        self._review_at = now if self.jobs else None
        return [effect for job in self.jobs.values() for effect in self._collection.hold(job, now)]

    # --- orders ---------------------------------------------------------------------------------

    def _order_for(self, job: StandingJob, node: NodeId) -> StandingOrder | StandingStop | None:
        """Return a member's order or stop, or None if it must be upgraded to get an order.

        The order of a node whose presence is unknown reserves no memory.
        """
        order = job.row.order
        if job.row.stopped:
            return StandingStop(order.job)
        if role_refusal(self._cluster, node, Role.STANDING_MEMBER, order.spec):
            return None
        return replace(order, collected_through=job.members[node].row.collected_through)

    def _send_orders(self, now: Instant) -> list[Effect]:
        """Send the orders and stops that are due. Each waits in custody for its contact.

        They first wait for the commit of the user's command. A crash could otherwise make this
        node forget a version that a member has, and give its number to another program.
        """
        effects: list[Effect] = []
        for member in self.retries.due(now):
            order = self._order_for(self.jobs[member.row.job], member.row.node)
            effects += self.retries.send(member, [member.row.node], order, now)
        return [WRITE_BARRIER, *effects] if effects else []

    # --- jobs that this node has lost -----------------------------------------------------------

    def _find(self, identity: JobId) -> StandingJob | None:
        return next((job for job in self.jobs.values() if job.row.order.job == identity), None)

    def _on_unknown(self, node: NodeId, report: StandingReport, now: Instant) -> list[Effect]:
        """Repeat a job's removal to a member that has missed it, or else ask for its order."""
        if self._ended.is_removed(report.job):
            discard = StandingStop(report.job, discard=True)  # The removal may still be pending.
            return [WRITE_BARRIER, self._courier.send(node, discard, now)]
        has_job = report.incarnation is not None and report.state != "stopped"
        return [self._courier.send(node, StandingRecall(report.job), now)] if has_job else []

    def _take_back(self, node: NodeId, recalled: RecalledOrder, now: Instant) -> list[Effect]:
        """Restore a job, or one more of its members, from that member's copy of the order."""
        order = recalled.order
        job = self._find(order.job)
        is_known = self._ended.is_removed(order.job) or (job is not None and node in job.members)
        is_valid = is_tagged(order.job) and order.version < _VERSION_END
        is_valid = is_valid and (order.issued_at or 0) < _DATE_END
        if is_known or not is_valid or key_fault(order.spec, "a standing job"):
            return []
        if not self._ownership.has_say(node, self._me):
            return []
        if job is None:
            name = self._free_name(order.job)
            if name is None or len(self.jobs) >= STANDING_JOBS_MAX:
                return [Note("standing-full", {"job": order.job})]
            stopped = recalled.stopped or order.job in self._ended
            row = StandingRow(order, now, stopped, replaced_at=order.issued_at or 0)
            job = self.jobs[name] = StandingJob(name, row)
            for result in self._strays.pop(name, ()):
                job.add(result, self._collection.size_of(result.outcome))
        state = "stopping" if recalled.stopped else "running"
        member = job.members[node] = MemberProgress(MemberRow(job.name, node, state))
        member.numbers = {r.outcome.task: r.number for r in job.results.values() if r.node == node}
        self.retries.add(member, now)
        note = Note("standing-recovered", {"job": job.name, "node": node})
        return [job.persist(), member.persist(), *self._collection.hold(job, now), note]

    def _free_name(self, identity: JobId) -> str | None:
        """Return a job's own name or, if a user has reused that, the name with the job's tag."""
        parsed = parse_id(identity)
        names = (parsed.stem, f"{parsed.stem[:_STEM_KEPT]}-{parsed.tag}")
        return next((name for name in names if name not in self.jobs), None)

    # --- reports and results --------------------------------------------------------------------

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        node = arrived.source
        try:
            message = protocols.STANDING.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(node, error)]
        if self._trust.distrust_reason(node):
            return []
        if isinstance(message, RecalledOrder):
            return self._take_back(node, message, now)
        return self._on_report(node, message, now) if isinstance(message, StandingReport) else []

    def _on_report(self, node: NodeId, report: StandingReport, now: Instant) -> list[Effect]:
        job = self._find(report.job)
        if job is None or node not in job.members:
            return self._on_unknown(node, report, now)
        member = job.members[node]
        effects = self._on_incarnation(member, report)
        effects += self._on_version(job, member, report, now)
        effects += self._on_state(job, member, report, now)
        known: list[JobId] = []
        for outcome in report.outcomes:
            if number := member.numbers.get(outcome.task):
                # Rewriting the row makes the confirmation wait until the first write is on disk.
                effects.append(job.results[number].persist())
                known.append(outcome.task)
            elif len(member.announced) < 2 * OUTCOMES_MAX:
                member.announced.setdefault(outcome.task, outcome)
        if known:
            effects.append(
                self._courier.send(node, ResultsCollected(report.job, tuple(known)), now)
            )
        effects += self._collection.forget_confirmed(job, member, report, now)
        return [*effects, *self._fetch(job, member, now)]

    def _on_incarnation(self, member: MemberProgress, report: StandingReport) -> list[Effect]:
        """Record a member's incarnation, and report a problem if it has lost its earlier state."""
        before = member.row
        if report.incarnation in (None, before.incarnation):
            return []
        member.row = replace(before, incarnation=report.incarnation)
        # A member that had stopped had nothing to lose, and 0 only follows a change of release.
        if before.incarnation is None or before.state == "stopped" or not report.incarnation:
            return [member.persist()]
        name = self._cluster.directory.name_of(before.node)
        return [member.persist(), Note("standing-reset", {"job": before.job, "member": name})]

    def _on_version(
        self, job: StandingJob, member: MemberProgress, report: StandingReport, now: Instant
    ) -> list[Effect]:
        """Record a member's latest order, and outbid it if it stands in the way of a replacement.

        A program that is later than the user's last replacement stays, so that restoring a backup
        does not bring back an old program.
        """
        issued_at = report.issued_at or 0
        if member.ordered <= report.ordered < _VERSION_END and issued_at < _DATE_END:
            member.ordered = report.ordered
            member.issued_at = report.issued_at
        is_outdated = job.is_replaced or (member.issued_at or 0) < job.row.replaced_at
        if is_outdated and member.conflicts_with(job.row.order) and not job.row.stopped:
            return self._issue(job, job.row.order, now)
        return []

    def _on_state(
        self, job: StandingJob, member: MemberProgress, report: StandingReport, now: Instant
    ) -> list[Effect]:
        """Record the state that a member has reported, and decide when to repeat its order."""
        member.heard_at = now
        member.waiting = report.waiting
        member.uncollected = report.uncollected
        is_behind = report.ordered < job.row.order.version and not job.row.stopped
        state = "ordered" if is_behind else report.state
        is_answered = self.retries.was_tried(member) and state not in ("ordered", "fetching")
        if job.row.stopped and report.state == "stopped":
            self.retries.remove(member)
        elif job.row.stopped and member not in self.retries:  # A delayed order has revived it.
            self.retries.add(member, now)
        elif not job.row.stopped and is_answered:
            self.retries.add(member, now + REFRESH_NS)
        row = replace(member.row, state=state, skipped=report.skipped, version=report.version)
        if row == member.row:
            return []
        member.row = row
        fields = {"job": job.name, "node": row.node, "state": row.state}
        return [member.persist(), Note("standing-state", dict(fields))]

    def _fetch(self, job: StandingJob, member: MemberProgress, now: Instant) -> list[Effect]:
        """Start to fetch a member's announced results. Routine ones wait for the urgent ones."""
        effects: list[Effect] = []
        for failure in [each for each in member.announced.values() if not each.cids]:
            effects += self._collect(job, member, failure, now)
        urgent = [each for each in member.announced.values() if each.urgent]
        for outcome in (urgent or list(member.announced.values()))[:FETCH_WINDOW]:
            if job.is_full:
                member.code = "sink-full"
            elif job.repair_code == "store-full":  # Later results would take the repair's room.
                member.code = "store-full"
            elif outcome.task not in member.fetching:
                member.fetching[outcome.task] = set(outcome.cids)
                priority = URGENT_PRIORITY if outcome.urgent else job.row.order.spec.priority
                wait_ns = self._pace.stretch(FETCH_NS)
                node = member.row.node
                tenant = self._cluster.tenant_of(f"standing {job.row.order.job}", self._me, node)
                kind = OwnerKind.STANDING_RESULT
                effects += [
                    BlobWanted(cid, node, wait_ns, priority, owner=kind, tenant=tenant)
                    for cid in outcome.cids
                ]
        self._collection.hold_arriving(member)
        if member.fetching:
            self._fetching[member] = None
        else:
            self._fetching.pop(member, None)
        if not member.unconfirmed:
            return effects
        expects_more = member.fetching or member.uncollected or member.waiting
        may_wait = expects_more and len(member.unconfirmed) < CONFIRMED_TOGETHER
        if may_wait and self._courier.rates.to_bps(member.row.node, now) < THIN_BPS:
            self._confirm_at.setdefault(member, now + self._pace.stretch(CONFIRM_DELAY_NS))
            return effects
        return [*effects, *self._confirm(member, now)]

    def _confirm(self, member: MemberProgress, now: Instant) -> list[Effect]:
        """Confirm a member's stored results, so that it deletes them and announces further ones."""
        tasks = member.unconfirmed
        member.unconfirmed = []
        job = self.jobs[member.row.job]
        effects: list[Effect] = []
        if self._confirm_at.pop(member, None) is not None:  # This waits for the earlier writes.
            effects.append(member.persist())
        for batch in batched(tasks, OUTCOMES_MAX):
            collected = ResultsCollected(job.row.order.job, batch)
            effects.append(self._courier.send(member.row.node, collected, now))
        return effects

    def _on_blob(
        self, member: MemberProgress, event: BlobStored | BlobFailed, now: Instant
    ) -> list[Effect]:
        """Collect the results that a blob completes, or give up those whose blob has failed.

        The member announces a result again until it is collected, which retries a failed fetch.
        """
        job = self.jobs[member.row.job]
        tasks = [task for task, missing in member.fetching.items() if event.cid in missing]
        effects: list[Effect] = []
        for task in tasks:
            outcome = member.announced[task]
            member.fetching[task].remove(event.cid)
            if isinstance(event, BlobFailed):
                member.code = event.code
                del member.fetching[task], member.announced[task]
            elif not member.fetching[task]:
                del member.fetching[task]
                effects += self._collect(job, member, outcome, now)
        return [*effects, *self._fetch(job, member, now)] if tasks else []

    def _collect(
        self, job: StandingJob, member: MemberProgress, outcome: FileOutcome, now: Instant
    ) -> list[Effect]:
        """Store a result whose blobs have all arrived, and queue its confirmation."""
        del member.announced[outcome.task]
        if job.is_full:
            member.code = "sink-full"
            return []
        member.code = ""
        member.uncollected = max(0, member.uncollected - 1)
        steady = self._cluster.steady.read(now)
        steady_at = None if steady == now else steady
        result = CollectedResult(job.name, job.last + 1, member.row.node, now, outcome, steady_at)
        effects = self._collection.add(job, result)
        fields: dict[str, str | int | float] = {
            "job": job.name,
            "number": result.number,
            "node": result.node,
            "file": outcome.file,
            "code": outcome.code,
            "urgent": int(outcome.urgent),
            "version": outcome.version,
            "output": outcome.output or "",
        }
        member.unconfirmed.append(outcome.task)
        return [*effects, Note("standing-result", fields), *self._collection.expire(job, now)]
