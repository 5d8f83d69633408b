"""The state machine that finds this node's problems, reports them, and collects those of others."""

from collections.abc import Iterator

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.disk_faults import DISK_FAULTS
from meshd.core import (
    ClockMeasured,
    Effect,
    Event,
    LinkLost,
    LinkReady,
    NodeForgotten,
    Note,
    PayloadArrived,
    ProblemNoted,
    ProblemOccurred,
    ProblemsFound,
    Started,
    StatementAccepted,
    StoreChanged,
    TimerFired,
    TrustRevoked,
)
from meshd.core.deadlines import DeadlineReporter
from meshd.core.refusals import refusal
from meshd.core.trust.certificates import due_at
from meshd.core.trust.trust import Trust
from meshd.network.blobs.pins import PinSet
from meshd.network.gossip.gossip import Gossip
from meshd.node.health.dossiers import Dossiers, KnownProblem, known
from meshd.node.health.own_problems import OwnProblems, clipped
from meshd.node.health.reporter import NO_PROBLEMS, Reporter
from meshd.orbits.sky.timescale import DAY, format_time
from meshd.routing.router import Router
from meshd.scheduler.residents.member import ResidentMember
from meshd.scheduler.standing.member import StandingMember
from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import CertificateRevocation, Revocations
from protocols.codecs import HEALTH
from protocols.errors import ProtocolError
from protocols.health import PROBLEMS_MAX, HealthReport, ReportedProblem
from protocols.record import Presence
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

CLOCK_WRONG = "clock-wrong"
"""The code of a clock that differs from a neighbour's by more than is tolerated."""

OMITTED = "problems-omitted"
"""The code of the last entry of a full report, which counts the problems that were left out."""

EXPIRING = "certificate-expiring"
"""The code of a certificate that is due for renewal."""

EXPIRED = "certificate-expired"
"""The code of a certificate that has expired."""

FILLING = "store-filling"
"""The code of a blob store that has little room left for what cannot be evicted."""

FILLING_PERCENT = 80
"""Share of the blob store's capacity that is pinned when the store is reported as filling."""

RELIEVED_PERCENT = 70
"""Share of the blob store's capacity below which that problem ends (hysteresis)."""

GATHER_NS = SECOND
"""Delay from a change to its report and its commit, so that a burst of changes shares both."""

INCIDENTS = (
    "blob-damaged",
    "file-lost",
    "file-refused",
    "standing-reset",
    "standing-result-lost",
)
"""The codes of the notes that count as one-off problems."""

NOTED = frozenset((*INCIDENTS, EXPIRED, "clock-differs"))
"""The codes of the notes that a node passes to `Health`, as `ProblemNoted`."""


class Health(DeadlineReporter):
    """Reports this node's problems to the mesh, and keeps what is known of other nodes' problems.

    A node whose clock is far off, or whose certificate has expired, cannot send a report that is
    accepted. Its neighbours then record what they observe.

    Reports and rows leave only when the timer fires, and the reports come first. They therefore
    never wait for a commit, which a full disk would block, and never delay another machine.

    Args:
        store_bytes: The capacity of the node's blob store, or 0 if it has no limit.
    """

    def __init__(
        self,
        router: Router,
        cluster: Cluster,
        trust: Trust,
        gossip: Gossip,
        pins: PinSet,
        member: StandingMember,
        store_bytes: int,
        residents: ResidentMember,
    ) -> None:
        self._me = cluster.directory.me
        self._cluster = cluster
        self._trust = trust
        self._pins = pins
        self._member = member
        self._residents = residents
        self._store_bytes = store_bytes
        self._own = OwnProblems(cluster.steady)
        self._others = Dossiers(self._me, cluster.steady, trust, self._listed_name)
        self._reporter = Reporter(self._me, router, gossip)
        self._links: set[NodeId] = set()
        self._room_problems: list[tuple[str, str]] = []
        self._is_urged = False
        """Whether the next review publishes a report, regardless of the backoff."""
        self._review_at: Instant | None = None
        self._sweep_at: Instant = 0

    # --- queries ----------------------------------------------------------------------------------

    def problems_of(self, node: NodeId, now: Instant) -> list[KnownProblem]:
        """Return the known problems of a node, which may be this one, sorted by code.

        Of several accounts of one problem, the latest is returned.
        """
        if node == self._me:
            accounts = [known(each, now, None) for each in self._own.listed(now)]
        else:
            accounts = sorted(self._others.problems_of(node, now), key=lambda p: p.reported_at)
        problems = {each.code: each for each in accounts}
        if node in self._trust.certificates:
            problems.pop(EXPIRING, None)
            problems.pop(EXPIRED, None)
            problems |= {each.code: each for each in self._certificate_problems(node, now)}
        return [problems[code] for code in sorted(problems)]

    def view(self, now: Instant) -> dict[NodeId, list[KnownProblem]]:
        """Return the problems of every node that is known to have some, including this one."""
        due = (node for node, each in self._trust.certificates.items() if now >= due_at(each))
        nodes = sorted({self._me, *self._others.nodes(), *due})
        return {node: found for node in nodes if (found := self.problems_of(node, now))}

    def name_of(self, node: NodeId) -> str:
        """Return a node's name, even after its presence has gone, or else its id."""
        return self._listed_name(node) or self._others.name(node) or node

    def found_by(self, source: str) -> set[str]:
        """Return the codes in the latest `ProblemsFound` of a source."""
        return self._own.found_by(source)

    def sequence_shown(self, node: NodeId) -> int:
        """Return the sequence number of another node's report that is kept here, or 0."""
        return self._others.sequence(node)

    @property
    def published(self) -> HealthReport:
        """The latest report of this node since its start, which is empty if there was none."""
        return self._reporter.sent or NO_PROBLEMS

    @property
    def dossier_count(self) -> int:
        """The number of other nodes of whose problems this node keeps a record."""
        return len(self._others)

    def _listed_name(self, node: NodeId) -> str:
        member = self._cluster.directory.members.get(node)
        return member.presence.name if member else ""

    def _is_satellite(self, node: NodeId) -> bool:
        return self._cluster.geometry.is_satellite(self._cluster.directory.site(node))

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case TimerFired():
                return self._review(now)
            case PayloadArrived():
                return self._on_notice(event, now)
            case StatementAccepted():
                is_news = self._on_statement(event, now)
            case LinkReady() | LinkLost() | ClockMeasured():
                is_news = self._on_link(event, now)
            case _:
                self._on_rare_event(event, now)
                is_news = bool(self._own or self._others or self._others.unsaved)
                is_news |= self._own.may_be_shown_for_ns(now) > 0
        if is_news:
            self._review_by(now + GATHER_NS)
        return []

    def next_deadline(self) -> Instant | None:
        return self._review_at

    def _review_by(self, at: Instant) -> None:
        self._review_at = at if self._review_at is None else min(at, self._review_at)
        self.report_deadline()

    def _on_rare_event(self, event: Event, now: Instant) -> None:
        match event:
            case Started(rows=rows):
                self._own.restore(rows, now)
                self._others.restore(rows)
                self._others.forget_revoked()
            case ProblemsFound(source=source, problems=problems):
                self._own.set(source, problems, now)
            case ProblemOccurred(code=code, detail=detail):
                self._own.count(code, detail, now)
            case ProblemNoted(note=note):
                self._on_note(note, now)
            case StoreChanged(code=code):
                self._own.set("commits", [(code, _describe_disk(code))] if code else [], now)
            case TrustRevoked(node=node) if self._trust.is_revoked(node):
                self._others.forget(node)
            case NodeForgotten(node=node) if self._is_satellite(self._me):
                self._others.forget(node)

    def _on_note(self, note: Note, now: Instant) -> None:
        node = NodeId(str(note.fields.get("node", self._me)))
        if note.code in INCIDENTS:
            fields = ", ".join(f"{key} {value}" for key, value in note.fields.items())
            self._own.count(note.code, fields, now)
        elif note.code == "clock-differs":
            self._compare_clocks(node, int(note.fields["ahead_s"]) * SECOND, now)
        elif note.code == EXPIRED:
            self._observe_certificate(node, now, is_refused=True)

    # --- this node's room -------------------------------------------------------------------------

    def check_room(self, now: Instant) -> None:
        """Look for problems of the blob store and of the standing jobs.

        The node calls this at the end of each event that has reached either of them.
        """
        found = []
        percent = 100 * self._pins.size_bytes // self._store_bytes if self._store_bytes else 0
        if percent >= FILLING_PERCENT or (percent >= RELIEVED_PERCENT and self._own.has(FILLING)):
            size = f"{self._store_bytes / (1 << 20):,.0f} MiB"
            found.append(
                (FILLING, f"{min(100, percent // 5 * 5)}% of the blob store of {size} is in use")
            )
        for duty in self._member.duties:
            if duty.problem:
                found.append((duty.problem, f"the standing job {duty.row.order.spec.name!r} waits"))
        if found != self._room_problems:
            self._room_problems = found
            if self._own.set("room", found, now):
                self._review_by(now + GATHER_NS)

    # --- what this node observes in others --------------------------------------------------------

    def _on_link(self, event: LinkReady | LinkLost | ClockMeasured, now: Instant) -> bool:
        """Follow the links and their clocks, and return whether a review is needed."""
        node = event.node
        if isinstance(event, LinkLost):
            self._links.discard(node)
            return self._own.has(CLOCK_WRONG) and self._drop_unfounded_doubt(now)
        is_new = isinstance(event, LinkReady) and node not in self._links
        is_first = not self._links
        if is_new:
            self._links.add(node)
        error = self._cluster.clocks.errors.get(node)
        is_news = self._compare_clocks(node, error.ahead_ns if error else 0, now)
        if is_new and (self._own or self._others or self._own.may_be_shown_for_ns(now)):
            self._on_new_link(node, now, is_first=is_first)
        return is_news

    def _drop_unfounded_doubt(self, now: Instant) -> bool:
        """Stop doubting the clock of a node on the ground once no neighbour disagrees with it."""
        cluster = self._cluster
        is_founded = self._is_satellite(self._me) or cluster.steady.unconfirmed_ns != 0
        if is_founded or not self._links.isdisjoint(cluster.clocks.errors):
            return False
        return self._own.set("clock", [], now)

    def _on_new_link(self, node: NodeId, now: Instant, *, is_first: bool) -> None:
        """Have any change reported at once if a pass begins, as it may be short.

        While commits are blocked, the statements that open a link may wait behind one.
        """
        is_pass = is_first or (self._is_satellite(self._me) and not self._is_satellite(node))
        is_sick = self._cluster.own_disk.is_sick
        self._is_urged |= is_sick or (is_pass and self._report(now) != self.published)
        self._review_by(now)

    def _compare_clocks(self, peer: NodeId, ahead_ns: Duration, now: Instant) -> bool:
        """Decide whose clock is wrong, and return whether that changes a problem.

        Args:
            ahead_ns: How far this node's clock is ahead of the peer's, or 0 if they agree.
        """
        if not ahead_ns:
            is_news = self._own.has(CLOCK_WRONG) and self._own.set("clock", [], now)
            return (peer in self._others and self._others.unsee(peer, CLOCK_WRONG)) or is_news
        in_orbit = self._is_satellite(self._me)
        is_alike = in_orbit == self._is_satellite(peer)
        is_backed = bool(self._links - {peer, *self._cluster.clocks.errors})
        has_jumped = self._cluster.steady.unconfirmed_ns != 0
        is_doubted = has_jumped or (not is_backed if is_alike else in_orbit)
        if is_doubted and (in_orbit or has_jumped or peer in self._links):
            detail = _describe_offset(ahead_ns, self.name_of(peer))
            self._own.set("clock", [(CLOCK_WRONG, detail)], now)
        if not has_jumped and not (in_orbit and is_doubted):
            detail = _describe_offset(-ahead_ns, self.name_of(self._me))
            self._others.see(peer, CLOCK_WRONG, detail, now)
        return True

    def _certificate_problems(self, node: NodeId, now: Instant) -> Iterator[KnownProblem]:
        """Yield the problem of a certificate that `Trust` knows, if it has one."""
        certificate = self._trust.certificates[node]
        if self._trust.is_revoked(node):
            return
        witness = None if node == self._me else self._me
        member = self._cluster.directory.members.get(node)
        seen_at = min(now, member.issued_at) if member and witness else now
        end = format_time(certificate.not_after)
        if now >= certificate.not_after:
            detail = f"the certificate expired at {end}, so other nodes refuse this one"
            yield KnownProblem(EXPIRED, detail, certificate.not_after, 0, 0, seen_at, witness)
        elif now >= due_at(certificate):
            detail = f"the certificate expires at {end}"
            yield KnownProblem(EXPIRING, detail, due_at(certificate), 0, 0, seen_at, witness)
        elif witness is None and now < certificate.not_before:
            begin = format_time(certificate.not_before)
            detail = f"the certificate is valid only from {begin}, so other nodes refuse this one"
            yield KnownProblem("certificate-not-yet", detail, now, 0, 0, now)

    def _observe_certificate(self, node: NodeId, now: Instant, *, is_refused: bool = False) -> bool:
        """Record the state of a certificate on the ground, where it must outlast a restart.

        Returns:
            Whether the record has changed.
        """
        if node == self._me or self._trust.policy.open or self._is_satellite(self._me):
            return False
        found = {}
        if node in self._trust.certificates:
            found = {each.code: each.detail for each in self._certificate_problems(node, now)}
        elif is_refused:
            found = {EXPIRED: "the certificate has expired, so other nodes refuse this one"}
        for code, detail in found.items():
            self._others.see(node, code, detail, now)
        return self._others.unsee(node, *({EXPIRING, EXPIRED} - found.keys())) or bool(found)

    # --- the reports of others --------------------------------------------------------------------

    def _on_statement(self, event: StatementAccepted, now: Instant) -> bool:
        author = event.author
        if isinstance(event.body, Presence):
            return self._observe_certificate(author, now)
        if isinstance(event.body, Revocations | CertificateRevocation):
            # An expired node causes no second `TrustRevoked`.
            return self._others.forget_revoked()
        if not isinstance(event.body, HealthReport):
            return False
        if author != self._me:
            self._hear(author, event.body, self._reporter.sequence_of(author), event.issued_at, now)
            return True
        # A report from before a restart stays in force elsewhere until a newer one replaces it.
        self._is_urged |= event.body != self._reporter.sent
        return self._is_urged

    def _on_notice(self, event: PayloadArrived, now: Instant) -> list[Effect]:
        try:
            notice = HEALTH.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        if event.source != self._me:
            self._hear(event.source, notice.report, notice.sequence, event.sent_at, now)
            self._review_by(now + GATHER_NS)
        return []

    def _hear(
        self, node: NodeId, report: HealthReport, sequence: int, issued_at: Instant, now: Instant
    ) -> None:
        """Keep another node's report, with its dates corrected if its clock is seen to be wrong.

        A report that the correction would move further from the present was made before the jump.
        """
        error = self._cluster.clocks.errors.get(node)
        if error is not None and node in self._links:
            by_ns = error.ahead_ns
            if abs(issued_at + by_ns - now) < abs(issued_at - now):
                report = HealthReport(tuple(_shifted(each, by_ns) for each in report.problems))
                issued_at = max(0, issued_at + by_ns)
        elif all((each.code, each.about) != (CLOCK_WRONG, "") for each in report.problems):
            seen = self._others.seen_in(node, now)
            if any(each.code == CLOCK_WRONG and each.last_at < issued_at for each in seen):
                self._others.unsee(node, CLOCK_WRONG)
        self._others.hear(node, report, sequence, min(issued_at, now), now)

    # --- this node's report -----------------------------------------------------------------------

    def _report(self, now: Instant) -> HealthReport:
        problems = (*self._own.listed(now), *self._others.sightings(CLOCK_WRONG, now))
        if len(problems) <= PROBLEMS_MAX:
            return HealthReport(problems)
        omitted = problems[PROBLEMS_MAX - 1 :]
        codes = ", ".join(sorted({each.code for each in omitted}))
        detail = clipped(f"{len(omitted)} more problems do not fit in its report: {codes}")
        summary = ReportedProblem(OMITTED, detail, min(each.since for each in omitted))
        return HealthReport((*problems[: PROBLEMS_MAX - 1], summary))

    def _review(self, now: Instant) -> list[Effect]:
        """Publish the report if it is due, store what has changed, and set the next review."""
        self.check_room(now)
        self._review_at = None
        self.report_deadline()
        self._own.forget_expired(now)
        if now >= self._sweep_at:
            self._others.forget_expired(now)
            self._sweep_at = now + DAY
        effects = self._publish_if_due(now) if self._links else []
        if self._others:
            self._review_by(self._sweep_at)
        if (expiry := self._own.next_expiry()) is not None:
            self._review_by(max(expiry, now + GATHER_NS))
        if self._cluster.own_disk.is_sick:  # Rows would only pile up in memory.
            return effects
        is_kept = not self._is_satellite(self._me)
        return [*effects, *self._own.save(), *self._others.save(is_kept=is_kept)]

    def _publish_if_due(self, now: Instant) -> list[Effect]:
        report = self._report(now)
        shown_for_ns = self._own.may_be_shown_for_ns(now)
        at = self._reporter.due_at(report, shown_for_ns)
        effects: list[Effect] = []
        if self._is_urged or (at is not None and at <= now):
            self._is_urged = False
            origins = [duty.row.origin for duty in self._member.view()]
            origins += [copy.row.origin for copy in self._residents.installed()]
            effects = self._reporter.publish(report, shown_for_ns, origins, now)
            if report.problems:
                self._own.on_reported(now)
            at = self._reporter.due_at(report, shown_for_ns)
        if at is not None:
            self._review_by(at)
        return effects


def _shifted(problem: ReportedProblem, by_ns: Duration) -> ReportedProblem:
    since, last_at = (
        at and min(max(1, at + by_ns), NANOSECONDS_MAX) for at in (problem.since, problem.last_at)
    )
    return replace(problem, since=since, last_at=last_at)


def _describe_offset(ahead_ns: Duration, other: str) -> str:
    """Describe a clock's offset from that of the node named `other`, to two or three digits."""
    units = (("days", DAY), ("h", HOUR), ("min", MINUTE), ("s", SECOND))
    name, unit_ns = next((each for each in units if abs(ahead_ns) >= 3 * each[1]), units[-1])
    side = "ahead of" if ahead_ns > 0 else "behind"
    return f"the clock is {abs(ahead_ns) / unit_ns:,.0f} {name} {side} that of {other}"


def _describe_disk(code: str) -> str:
    """Return the detail of the problem that a sick disk reports."""
    if code not in DISK_FAULTS:
        return "nothing can be stored"
    blocked = "no new work" if code == "disk-full" else "nothing"
    return f"{DISK_FAULTS[code].symptom}, so {blocked} can be stored"
