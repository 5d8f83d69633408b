"""The side of resident programs that runs them: it takes orders, fetches files and reports."""

from dataclasses import dataclass

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.pauses import STALL_NS
from meshd.base.waits import Backoff
from meshd.cluster.tolerances import PROMPT
from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobWanted,
    ClockStepped,
    DeleteResidentFolder,
    Effect,
    EndResident,
    Event,
    KeepEnvironments,
    Leaving,
    LetterTaken,
    OwnerKind,
    Persist,
    ProblemsFound,
    ResidentEnded,
    ResidentHeartbeat,
    ResidentLogged,
    ResidentReadLetter,
    ResidentStarted,
    Started,
    TimerFired,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.gpus import GPU_REFUSALS, TOO_FEW_GPUS
from meshd.core.residents import RemoveResident, ResidentView, StopResident
from meshd.core.shortage import SHORTAGES
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.gpu_pool import GpuPool
from meshd.scheduler.placement.job_keys import key_fault
from meshd.scheduler.residents.bad_letters import with_advice
from meshd.scheduler.residents.copy_rows import COPY_ROW, CopyRow, Version
from meshd.scheduler.residents.peers import node_view, operator_refusal
from meshd.scheduler.residents.supervisor import Supervisor
from meshd.scheduler.residents.takeovers import Namesakes
from meshd.scheduler.standing.courier import ANSWER_BACKOFF
from meshd.scheduler.standing.origin import REFRESH_NS
from protocols.features import needs_network, shares_network
from protocols.gpus import NodeGpus
from protocols.jobspec import JobSpec
from protocols.platforms import image_for
from protocols.resident import (
    ResidentMessage,
    ResidentOrder,
    ResidentReport,
    ResidentReportSeen,
    ResidentState,
)
from protocols.types import MINUTE, SECOND, Cid, Instant, NodeId

RESIDENTS_MAX = 8
"""Maximum number of resident programs that one node runs. More are refused as "resident-full"."""

RECORDS_MAX = 256
"""Maximum number of programs that a node remembers, including stopped and removed ones."""

FETCH_BACKOFF = Backoff(10 * SECOND, MINUTE)
"""Delay before a failed download is retried. It stays short, so that an update misses no pass."""

LOG_BACKOFF = Backoff(SECOND, 10 * MINUTE)
"""Delay of a report whose only news is output or metrics. It doubles with each one of a run."""


@dataclass(slots=True, eq=False)
class Copy:
    """This node's copy of a program, with the progress of its downloads and its reports."""

    supervisor: Supervisor
    saved: CopyRow | None = None
    """The row as it was last written."""
    news: tuple[str, int, str] = ("", 0, "")
    """The state, the restarts and the wait for GPUs for which a report was last scheduled."""
    news_at: Instant = 0
    """The time since which the origin has been owed a report."""
    reported_at: Instant = 0
    """The `sent_at` of the latest report."""
    is_acknowledged: bool = False
    has_new_output: bool = False
    log_reports: int = 0
    fetch_at: Instant | None = None
    """The time at which missing blobs are requested, or None if they have been."""
    fetch_code: str = ""
    """The reason why a download has last failed, or "" if none has."""
    fetch_failures: int = 0

    @property
    def row(self) -> CopyRow:
        return self.supervisor.row

    def persist(self) -> Persist:
        self.saved = replace(self.row)
        return Persist(self.row.key, msgpack.encode(self.row))


class ResidentMember:
    """Runs the resident programs that origins have ordered, with or without contact to them.

    Attributes:
        copies: The programs by origin and name, with tombstones. Callers must not modify them.
        environments: The wheels of each Python environment that the programs' versions need.
    """

    def __init__(
        self,
        context: NodeContext,
        trust: Trust,
        policy: WorkPolicy,
        courier: Courier[ResidentMessage],
        gpus: GpuPool,
    ) -> None:
        self._gpus = gpus
        self._context = context
        self._trust = trust
        self._policy = policy
        self._courier = courier
        self.copies: dict[tuple[NodeId, str], Copy] = {}
        self.environments: tuple[tuple[Cid, ...], ...] = ()
        self._reports: RetryQueue[Copy, ResidentMessage] = context.retry_queues.new(
            courier, ANSWER_BACKOFF
        )
        self._booted_at: Instant = 0
        self._sent_at: Instant = 0
        self._is_leaving = False
        self._problems: tuple[tuple[str, str], ...] = ()

    # --- queries ----------------------------------------------------------------------------------

    def installed(self) -> list[Copy]:
        """Return the copies that have not been removed."""
        return [copy for copy in self.copies.values() if copy.row.program]

    def views(self, now: Instant) -> list[ResidentView]:
        """Return the programs on this node by name, a running one before its stopped namesakes."""
        views = []
        for copy in self.installed():
            row = copy.row
            own = node_view(self._context.cluster, self._context.me, self._describe(copy, now), 0)
            spec = row.wanted.spec if row.wanted else None
            fields = (row.name, row.origin, row.ordered, spec, (), not row.is_active, (own,))
            views.append(ResidentView(*fields, project=row.project))
        return sorted(views, key=lambda view: (view.name, view.is_stopped))

    def next_deadline(self) -> Instant | None:
        times = [self._reports.next_deadline()]
        for copy in self.installed():
            times += (copy.supervisor.next_deadline(), copy.fetch_at)
        return min((at for at in times if at is not None), default=None)

    def room_refusal(self, origin: NodeId, name: str) -> str:
        """Return the code with which this node refuses a program because of its others, or ""."""
        others = [
            copy.row.name
            for key, copy in self.copies.items()
            if key != (origin, name) and (copy.row.is_active or copy.supervisor.process)
        ]
        if name in others:
            return "resident-exists"
        return "resident-full" if len(others) >= RESIDENTS_MAX else ""

    def has_orphan(self, name: str) -> bool:
        """Return whether this node has a copy of a program whose origin has been revoked."""
        return any(c.row.name == name and self._is_revoked(c.row) for c in self.installed())

    def _settings_refusal(self, origin: NodeId, spec: JobSpec) -> str:
        """Return the code with which this node's present settings forbid a program, or ""."""
        if not self._policy.remote and origin != self._context.me:
            return "remote-not-allowed"
        features = advertised_by(self._context.cluster, self._context.me)
        if needs_network(spec) and not shares_network(features):
            return "kind-not-allowed"
        if not NodeGpus.of(self._policy.gpus).can_serve(spec.limits.gpu_demand):
            return TOO_FEW_GPUS
        lacks_platform = spec.image and not image_for(spec.image, features)
        return "kind-not-allowed" if lacks_platform or "command" not in self._policy.kinds else ""

    # --- events -----------------------------------------------------------------------------------

    def restore(self, started: Started, now: Instant) -> None:
        """Reload the programs. They start at the first timer, when the whole node is restored."""
        self._booted_at = now
        for _, row in COPY_ROW.read(started.rows):
            self._add(row).supervisor.on_boot(now, is_crash=not started.follows_clock_reset)
        for copy in self.installed():
            copy.fetch_at = now
            self._hold(copy.row)
        self.environments = self._needed_environments()

    def _add(self, row: CopyRow) -> Copy:
        def can_run(version: Version) -> bool:
            origin = supervisor.row.origin  # A takeover changes it.
            is_refused = self._is_leaving or self._settings_refusal(origin, version.spec)
            return not is_refused and not self._context.holds.absent(version.cids)

        def operator() -> str:
            return self._trust.operator_of(self._context.me) or ""

        stall_ns = self._context.cluster.pace.stretch(STALL_NS)
        supervisor = Supervisor(row, can_run, stall_ns, self._gpus, operator)
        copy = self.copies[row.origin, row.name] = Copy(supervisor)
        return copy

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process an event that may concern any of the programs."""
        self._is_leaving |= isinstance(event, Leaving)
        copies = self.installed()
        for copy in copies:
            self._on_process_event(copy, event, now)
            self._on_node_event(copy, event, now)
        effects = self._review(copies, now)
        due = self._reports.due(now) if isinstance(event, TimerFired) else ()
        return [*(effect for copy in due for effect in self._report(copy, now)), *effects]

    def _on_process_event(self, copy: Copy, event: Event, now: Instant) -> None:
        if (process := copy.supervisor.process) is None:
            return
        match event:
            case ResidentStarted(run=process.run):
                copy.supervisor.on_started(process, now)
                copy.row.account = event.account
                copy.log_reports = 0
            case ResidentHeartbeat(run=process.run):
                copy.supervisor.on_heartbeat(process, now)
                if copy.supervisor.set_metrics(process, dict(event.metrics)):
                    self._on_output(copy, now)
            case ResidentReadLetter(run=process.run):
                process.letters[event.number] = event.letter
            case ResidentEnded(run=process.run):
                copy.supervisor.on_ended(event.message, now, event.code)
                copy.saved = None  # Its last output is stored, even if nothing else has changed.
            case ResidentLogged(run=process.run):
                copy.supervisor.log(event.text)
                self._on_output(copy, now)

    def _on_node_event(self, copy: Copy, event: Event, now: Instant) -> None:
        match event:
            case Leaving():
                copy.supervisor.on_leaving(now)
            case LetterTaken(number=number):
                if copy.supervisor.on_letter_taken(number, now):
                    self._report_soon(copy, now)
            case ClockStepped(by_ns=by_ns):
                copy.supervisor.on_clock_step(by_ns)
            case BlobDamaged(cid=cid) if cid in copy.row.cids:
                copy.fetch_at = now
            case BlobFailed(cid=cid) if cid in copy.row.cids and copy.fetch_at is None:
                copy.fetch_code = event.code
                copy.fetch_at = now + FETCH_BACKOFF.delay_ns(copy.fetch_failures)
                copy.fetch_failures += 1

    def on_presence(self, node: NodeId, now: Instant) -> list[Effect]:
        """Report to an origin that may have lost its disk, or apply this node's new features."""
        copies = [copy for copy in self.installed() if node in (copy.row.origin, self._context.me)]
        for copy in copies:
            if copy.is_acknowledged and node == copy.row.origin:
                self._report_soon(copy, now)
        return self._review(copies, now)

    def on_command(self, request: StopResident | RemoveResident, now: Instant) -> list[Effect]:
        """Stop the programs with a name on this node, or remove those that are stopped."""
        copies = [copy for copy in self.installed() if copy.row.name == request.name]
        for copy in copies:
            if isinstance(request, StopResident):
                copy.row.is_stopped_locally = True
            elif not copy.row.is_active:
                copy.row.is_discarded = True
        return self._review(copies, now)

    # --- orders -----------------------------------------------------------------------------------

    def on_order(self, origin: NodeId, order: ResidentOrder, now: Instant) -> list[Effect]:
        """Follow an order unless a later one is known, and answer with a report.

        A stop is stored even for an unknown program, because it may have overtaken the start.
        """
        copy = self.copies.get((origin, order.name))
        is_new = copy is None or order.stamp > copy.row.stamp
        may_take_over = self._trust.policy.vouches_for(origin)
        if operator_refusal(self._trust, self._context.me, origin):
            code = self._refusal(origin, order, origin) if is_new else ""
            order = replace(order, takeover=0)
            predecessor = None
        else:
            if order.spec is None and not may_take_over:
                order = replace(order, takeover=0)  # Its sender has nothing here to stop.
            namesakes = self._namesakes(origin, order)
            predecessor = namesakes.predecessor()
            code = namesakes.refusal(allows_takeover=may_take_over)
            if is_new and not code:
                code = self._refusal(origin, order, predecessor.origin if predecessor else origin)
        if code:
            return [self._refuse(origin, order, code, now)]
        effects = [] if copy else self._evict_tombstone(predecessor)
        if predecessor:
            effects += self._hand_over(predecessor, origin, order, now)
        copy = self.copies.get((origin, order.name)) or self._add(CopyRow(origin, order.name))
        # An order that arrives during a removal is taken when it is retransmitted.
        if is_new and not copy.row.is_discarded:
            copy.row.is_left_out = order.is_left_out
            copy.row.is_taken_over = False
            if may_take_over:
                copy.row.takeover = max(copy.row.takeover, order.takeover)
            copy.supervisor.on_order(order, self._version_in(order))
            copy.fetch_code = ""
            copy.fetch_failures = 0
        copy.fetch_at = now
        self._report_soon(copy, now)
        return [*effects, *self._review([copy], now)]

    def _namesakes(self, origin: NodeId, order: ResidentOrder) -> Namesakes:
        rows = (copy.row for copy in self.copies.values())
        return Namesakes(origin, order, rows, self._is_revoked)

    def _is_outbid(self, row: CopyRow) -> bool:
        """Return whether a record's origin has lost this node to another origin's takeover.

        A record without a folder, such as that of a node which was taken out before it started the
        program, is not handed over. Its reports must still agree with the refusals of its orders.
        """
        followed = ResidentOrder(row.name, row.stamp, takeover=row.takeover)
        code = self._namesakes(row.origin, followed).refusal(allows_takeover=True)
        return row.is_taken_over or code == ResidentState.TAKEN_OVER

    def _hand_over(
        self, row: CopyRow, origin: NodeId, order: ResidentOrder, now: Instant
    ) -> list[Effect]:
        """Move a copy to a new origin, and tell the old one. Both rows go into one commit."""
        copy = self.copies[row.origin, row.name]
        is_revoked = self._is_revoked(row)
        effects = self._review([copy], now) if is_revoked else []
        if is_revoked:  # No code of a revoked node may run again, even after a rollback.
            row.wanted = row.current = row.proven = None
        if replaced := self.copies.get((origin, row.name)):
            self._reports.remove(replaced)
        tombstone = self._add(row.hand_over(origin, order.takeover))
        self.copies[origin, row.name] = copy
        self._hold(row)
        self._hold(tombstone.row)
        effects += [tombstone.persist(), copy.persist()]
        if not is_revoked:
            self._report_soon(tombstone, now)
        return effects

    def _refuse(self, origin: NodeId, order: ResidentOrder, code: str, now: Instant) -> Effect:
        """Return the report that refuses an order. It is not retransmitted, but the order is."""
        refused = self._describe_refusal(origin, order, code, self._next_time(now))
        copy = self.copies.get((origin, order.name))
        if copy and code == ResidentState.TAKEN_OVER and self._is_outbid(copy.row):
            copy.reported_at = refused.sent_at  # It tells as much as the notice of the takeover.
        return self._courier.send(origin, refused, now)

    def _describe_refusal(
        self, origin: NodeId, order: ResidentOrder, code: str, at: Instant
    ) -> ResidentReport:
        copy = self.copies.get((origin, order.name))
        report = ResidentReport(order.name, self._booted_at, at, code, 0)
        report = self._describe(copy, at) if copy else report
        refused = replace(report, state=code, stamp=order.stamp, goal=None)
        if code == ResidentState.TAKEN_OVER:
            refused = replace(refused, takeover=self._namesakes(origin, order).latest_takeover)
        return refused

    def _refusal(self, origin: NodeId, order: ResidentOrder, holder: NodeId) -> str:
        """Return the code with which a new order is refused, or "" if it is accepted.

        Args:
            holder: The origin whose copy the order concerns, which differs in a takeover.
        """
        is_known = (origin, order.name) in self.copies
        code = operator_refusal(self._trust, self._context.me, origin)
        if not is_known and len(self.installed()) >= RECORDS_MAX:
            code = code or "resident-full"
        if order.goal != "run" or order.is_left_out:
            if not code or is_known:
                return ""
            done = ResidentState.REMOVED if order.goal == "remove" else ResidentState.STOPPED
            return done if holder == origin else code
        spec = order.spec
        if code or spec is None:
            return code or ResidentState.MISSING
        if not spec.resident or key_fault(spec, "a resident program"):
            return "bad-job"
        return self._settings_refusal(origin, spec) or self.room_refusal(holder, order.name)

    def _version_in(self, order: ResidentOrder) -> Version | None:
        if order.goal != "run" or order.spec is None:
            return None
        features = advertised_by(self._context.cluster, self._context.me)
        return Version.for_node(order.version, order.spec, features)

    def _evict_tombstone(self, kept: CopyRow | None) -> list[Effect]:
        """Forget the oldest removed program if there is no room for another record."""
        if len(self.copies) < RECORDS_MAX:
            return []
        tombstones = (copy.row for copy in self.copies.values() if not copy.row.program)
        oldest = min(tombstones, key=lambda row: (row is kept, row.stamp))
        if oldest is kept:
            return []
        self._reports.remove(self.copies.pop((oldest.origin, oldest.name)))
        return [Persist(oldest.key, None)]

    # --- processes and their files ----------------------------------------------------------------

    def _review(self, copies: list[Copy], now: Instant) -> list[Effect]:
        """Let the supervisors act, and put their effects in order around the commit.

        A start follows the commit that counts it. Ending a process or deleting a folder does not
        wait, so both work on a full disk. Downloads come last, as one may complete at once.
        """
        before: list[Effect] = []
        after: list[Effect] = []
        for copy in copies:
            self._stop_if_revoked(copy.row)
            actions = copy.supervisor.review(now)
            if writes := self._record(copy, now):
                after += (*writes, *self._review_environments())
            process = copy.supervisor.process
            for action in actions:
                # An end must not overtake a start that may still be waiting for its commit.
                can_end = isinstance(action, EndResident) and process and process.started_at
                is_urgent = can_end or isinstance(action, DeleteResidentFolder)
                (before if is_urgent else after).append(action)
        downloads = [effect for copy in copies for effect in self._fetch(copy, now)]
        return [*before, *after, *self._find_problems(), *downloads]

    def _record(self, copy: Copy, now: Instant) -> list[Effect]:
        """Report and store what has changed. Output alone is not worth a commit."""
        row = copy.row
        news = (self._state(copy), row.restarts, self._gpu_wait(copy))
        if news != copy.news:
            copy.news = news
            self._report_soon(copy, now)
        if copy.saved and replace(copy.saved, log=row.log) == row:
            return []
        self._hold(row)
        return [copy.persist()]

    def _review_environments(self) -> list[Effect]:
        """Tell the driver which environments are needed, if that has changed."""
        needed = self._needed_environments()
        if needed == self.environments:
            return []
        self.environments = needed
        return [KeepEnvironments(needed)]

    def _needed_environments(self) -> tuple[tuple[Cid, ...], ...]:
        versions = (each for copy in self.installed() for each in copy.row.kept_versions)
        needed = {wheels for each in versions for wheels in each.options.environments.values()}
        return tuple(sorted(needed))

    def _hold(self, row: CopyRow) -> None:
        self._context.holds.declare(OwnerKind.RESIDENT, (row.name, row.origin), row.cids)

    def _stop_if_revoked(self, row: CopyRow) -> None:
        row.certificate = self._trust.certificates.get(row.origin, row.certificate)
        if row.goal == "run" and self._is_revoked(row):
            row.goal = "stop"
            row.error = "the node that started it has been revoked"

    def _is_revoked(self, row: CopyRow) -> bool:
        return row.certificate is not None and self._trust.has_revoked(row.certificate)

    def _fetch(self, copy: Copy, now: Instant) -> list[Effect]:
        if copy.fetch_at is None or now < copy.fetch_at:
            return []
        copy.fetch_at = None
        row = copy.row
        sources = self._sources_of(row)
        if copy.fetch_failures:
            # As an origin, this node also repairs the files from the program's other nodes.
            sources = [node for node in sources if node != self._context.me]
        if not sources:
            return []
        source = sources[copy.fetch_failures % len(sources)]
        wait_ns = self._context.cluster.pace.stretch(FETCH_NS)
        missing = self._context.holds.absent(row.cids) if row.is_active else []
        tenant = self._context.cluster.tenant_of(None, row.origin, source)
        kind = OwnerKind.RESIDENT
        return [BlobWanted(cid, source, wait_ns, owner=kind, tenant=tenant) for cid in missing]

    def _sources_of(self, row: CopyRow) -> list[NodeId]:
        """Return a program's origin and its earlier ones, whose version a rollback may need."""
        rows = (copy.row for copy in self.copies.values())
        earlier = (each for each in rows if each.name == row.name and each.is_taken_over)
        needs_earlier = row.proven is not None and self._context.holds.absent(row.proven.cids)
        return [row.origin, *(each.origin for each in earlier if needs_earlier)]

    def _find_problems(self) -> list[Effect]:
        copies = self.copies.values()
        found = {}
        if names := sorted(c.row.name for c in copies if c.supervisor.is_crash_looping):
            found["resident-crash-loop"] = f"a resident program keeps failing: {', '.join(names)}"
        for copy in copies:
            if copy.row.is_active and (code := copy.supervisor.shortage):
                found[code] = f"{SHORTAGES[code]}, so the resident program {copy.row.name} waits"
        if tuple(found.items()) == self._problems:
            return []
        self._problems = tuple(found.items())
        return [ProblemsFound("residents", self._problems)]

    # --- reports ----------------------------------------------------------------------------------

    def on_seen(self, origin: NodeId, seen: ResidentReportSeen, now: Instant) -> None:
        """End the retransmission of a report, or correct an old one that has arrived after it."""
        copy = self.copies.get((origin, seen.name))
        if copy is None:
            return
        if seen.sent_at != copy.reported_at:
            if copy.is_acknowledged:
                self._report_soon(copy, now)
            return
        copy.is_acknowledged = True
        if not copy.row.program:
            self._reports.remove(copy)
        elif copy.has_new_output:
            self._report_output(copy, now)
        else:  # The origin asks sooner, unless it has lost its disk.
            self._reports.add(copy, now + 2 * REFRESH_NS)

    def _report_soon(self, copy: Copy, now: Instant) -> None:
        copy.is_acknowledged = False
        copy.news_at = now
        copy.reported_at = 0
        self._reports.add(copy, now)

    def _on_output(self, copy: Copy, now: Instant) -> None:
        """Schedule a report for new text or new metrics, unless one is under way."""
        if copy.is_acknowledged and not copy.has_new_output:
            self._report_output(copy, now)
        copy.has_new_output = True

    def _report_output(self, copy: Copy, now: Instant) -> None:
        self._reports.add(copy, now + LOG_BACKOFF.delay_ns(copy.log_reports))
        copy.log_reports += 1

    def _report(self, copy: Copy, now: Instant) -> list[Effect]:
        """Send a report once its state is on disk, or else wait for the next contact."""
        row = copy.row
        origin = row.origin
        copy.is_acknowledged = False
        # An origin that was taken over may be gone for ever. If it lives, it has asked by now.
        is_given_up = row.is_taken_over and now - copy.news_at > REFRESH_NS
        if is_given_up or (self._is_revoked(row) and origin != self._context.me):
            self._reports.remove(copy)
            return []
        departure = self._courier.departure(origin, now)
        if PROMPT.stretched(self._context.cluster.pace).is_gap(departure - now):
            self._reports.defer(copy, origin, departure, now)
            return []
        copy.has_new_output = False
        copy.reported_at = self._next_time(now)
        if self._is_outbid(row):
            followed = ResidentOrder(row.name, row.stamp)
            code = ResidentState.TAKEN_OVER
            report = self._describe_refusal(origin, followed, code, copy.reported_at)
        else:
            report = self._describe(copy, copy.reported_at)
        # Metrics are not stored, so a report with no other news has nothing to write.
        write = WRITE_BARRIER if report.metrics and copy.saved == row else copy.persist()
        return [write, *self._reports.send(copy, [origin], report, now)]

    def _next_time(self, now: Instant) -> Instant:
        self._sent_at = max(now, self._sent_at + 1)
        return self._sent_at

    def _describe(self, copy: Copy, at: Instant) -> ResidentReport:
        row = copy.row
        process = copy.supervisor.process
        my_name = self._context.cluster.directory.name_of(self._context.me)
        return ResidentReport(
            name=row.name,
            booted_at=self._booted_at,
            sent_at=at,
            state=self._state(copy),
            stamp=row.stamp,
            goal=row.goal,
            ordered=row.ordered,
            version=row.current.number if row.current else 0,
            restarts=row.restarts,
            error=self._gpu_wait(copy) or with_advice(row.error, row.suspects, row.name, my_name),
            log=row.log,
            rollback=row.rollback,
            metrics=process.metrics if process and not process.is_ending else {},
        )

    def _gpu_wait(self, copy: Copy) -> str:
        """Return why a program waits for GPUs, or "" if it does not."""
        if (claim := copy.supervisor.awaited_claim) is None:
            return ""
        code = self._gpus.refusal(claim)
        cause = f"{GPU_REFUSALS[code]} [{code}]" if code else "running shards have to end first"
        return f"it waits for {claim.demand.describe()}: {cause}"

    def _state(self, copy: Copy) -> str:
        row = copy.row
        if row.is_active and row.target is not None:
            if code := self._settings_refusal(row.origin, row.target.spec):
                return code
            if self._context.holds.absent(row.target.cids):
                return copy.fetch_code or ResidentState.FETCHING
        state = copy.supervisor.state
        is_taken_out = row.is_left_out and not row.is_stopped_locally
        is_ended = state == ResidentState.STOPPED_LOCALLY
        return ResidentState.STOPPED if is_taken_out and is_ended else state
