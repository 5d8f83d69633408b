"""The requests of simulated users: their form and repetition, and their path to a modelled node.

`sim/drivers/daemons/daemon_requests.py` takes the same requests to daemons.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Protocol, TypeAlias

import msgspec

from meshd.core import BlobStored, Event, RequestAnswered, RequestMade
from meshd.core.answers import RequestRefusal, RequestResult
from meshd.core.job_requests import JobAdmitted
from meshd.core.requests import HostFacts, RequestCaller, UserRequest
from meshd.node.node import Node
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.geometry import PlanGeometry
from protocols.types import MILLISECOND, MINUTE, SECOND, Cid, Duration, Instant
from sim.engine.blob_store import NoRoomError
from sim.engine.event_queue import Callback
from sim.engine.host import Host
from sim.engine.repeated_bytes import Content
from sim.engine.sick_disk import STORE_TIMEOUT_NS, is_sick

Answer: TypeAlias = RequestResult | RequestRefusal

JOINING_NS = 10 * MINUTE
"""Time for which a request without a deadline is repeated while its node has not heard of all."""

LATTICE_JOINING_NS = 10 * SECOND
"""Maximum time for which a request is repeated in a lattice, where no node hears of all others."""

REPEAT_MIN_NS = 10 * MILLISECOND
"""Shortest delay before a request is repeated. The delay is a tenth of the request's age."""

REPEAT_MAX_NS = 10 * SECOND
"""Longest delay before a request is repeated."""

JOINING_CODES = (
    "no-candidates",
    "unknown-node",
    "starts-too-late",
    "pass-too-short",
    "too-few-guardians",
)
"""The codes of the refusals that can end when a node hears of more nodes."""

UNDECIDED_CODES = ("time-out", "outcome-unknown", "not-durable", "not-stored")
"""The codes of the answers that leave open whether a request has taken effect."""

SOURCE_DOWN = RequestRefusal("source-down", "the node is not running")
"""The outcome for a client that cannot reach its node."""

NO_ANSWER = RequestRefusal("outcome-unknown", "the node stopped before it answered")
"""The outcome for a client whose node crashes. The request may have taken effect."""


class ClientRequest(msgspec.Struct, frozen=True):
    """A request that a simulated user makes at the named node, under any driver."""

    node: str
    body: UserRequest
    subject: str
    """The words by which warnings name the request, such as "`cancel` of job-1"."""
    user: str = ""
    patience_ns: Duration = JOINING_NS
    """Time for which the request is repeated while its node has not heard of all others."""
    submits: str = ""
    """The identity of the job that the request submits, if it does."""
    needs: tuple[str, ...] = ()
    """The identities of the earlier jobs that the node must know to grant the request."""

    @property
    def caller(self) -> RequestCaller:
        return RequestCaller(self.user, abbreviates=False)

    def patience_at(self, node: Node, mesh_size: int) -> Duration:
        """Return for how long the request is worth repeating, given what its node knows now."""
        if len(node.cluster.directory.members) >= mesh_size:
            return 0
        is_lattice = node.router.gossip_hops is not None
        return min(self.patience_ns, LATTICE_JOINING_NS) if is_lattice else self.patience_ns


class RequestWatcher:
    """Follows one request. Subclasses override the calls that they need."""

    def on_answer(self, answer: Answer) -> None:
        """Take the final answer."""

    def on_repeat(self, refusal: RequestRefusal) -> None:
        """Take a refusal after which the request is repeated."""

    def prepared(self, host: Host, body: UserRequest) -> UserRequest:
        """Return the request with what a daemon's handler would add. Only `heap` calls this."""
        return body

    def before_event(self, host: Host) -> None:
        """Look at the node before each event while the request is open. Only `heap` calls this."""

    def on_performed(self, host: Host, event: Event) -> None:
        """Take an event by which the request has changed the node. Only `heap` calls this."""


@dataclass(slots=True)
class PendingRequest:
    """A request that has no final answer yet."""

    number: int
    request: ClientRequest
    watcher: RequestWatcher
    made_at: Instant
    patience_ns: Duration = 0
    """The result of `ClientRequest.patience_at` when the request was last sent."""
    sent_at: Instant = 0
    """The time at which the request was last sent."""
    blobs: Mapping[Cid, Content] = field(default_factory=dict)
    repeat: Callable[[Duration], None] = lambda delay_ns: None
    """The driver's function that sends the request again after a delay."""
    dependents: list[PendingRequest] = field(default_factory=list)
    """The requests that are repeated as soon as this submission has its final answer."""


class RequestLog:
    """Decides whether an answer is final, and turns final answers into the warnings of a run."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._numbers = count()
        self._submissions: dict[str, PendingRequest] = {}
        """The submissions without a final answer, by the identities of their jobs."""
        self._repeated: dict[int, str] = {}
        """The latest refusal of each request that is being repeated, as a warning."""

    def open(
        self, request: ClientRequest, watcher: RequestWatcher | None, now: Instant
    ) -> PendingRequest:
        pending = PendingRequest(next(self._numbers), request, watcher or RequestWatcher(), now)
        if request.submits:
            self._submissions[request.submits] = pending
        return pending

    def on_answer(self, pending: PendingRequest, answer: Answer, now: Instant) -> None:
        """Have a request repeated if it has come too early, or else take its answer as final."""
        request = pending.request
        what = f"{request.subject} at {request.node}"
        if isinstance(answer, RequestRefusal):
            reason = f"{answer.code}: {answer.message}"
            if self._plan_repeat(pending, answer, now):
                self._repeated[pending.number] = f"{what} has been refused so far: {reason}"
                pending.watcher.on_repeat(answer)
                return
            self._warn(f"{what}: {reason}")
        elif not isinstance(answer, JobAdmitted):  # A job's outcome has its own warnings.
            for warning in answer.warnings:
                self._warn(f"{what}: {warning}")
        self._repeated.pop(pending.number, None)
        self._submissions.pop(request.submits, None)
        pending.watcher.on_answer(answer)
        for dependent in pending.dependents:
            dependent.repeat(0)

    def unsettled(self) -> list[str]:
        """Return a warning about the requests that are still being repeated, if there are any."""
        others = len(self._repeated) - 1
        more = f" (and {others:,} more requests)" if others else ""
        return [self._repeated[min(self._repeated)] + more] if self._repeated else []

    def _plan_repeat(self, pending: PendingRequest, refusal: RequestRefusal, now: Instant) -> bool:
        """Arrange to repeat a request whose refusal may not last, and return whether it is one."""
        age_ns = now - pending.made_at
        if refusal.code in JOINING_CODES and age_ns < pending.patience_ns:
            pending.repeat(min(max(age_ns // 10, REPEAT_MIN_NS), REPEAT_MAX_NS))
            return True
        for job in pending.request.needs if refusal.code == "unknown-job" else ():
            submission = self._submissions.get(job)
            if submission is not None and submission.number < pending.number:
                submission.dependents.append(pending)
                return True
        return False


class _EventLoop(Protocol):
    now: Instant
    plan: ContactPlan | None
    hosts: dict[str, Host]

    def host(self, name: str) -> Host: ...
    def gone_names(self) -> set[str]: ...
    def call_after(self, delay_ns: Duration, call: Callback, *arguments: Any) -> None: ...


class NodeRequests:
    """Passes requests to modelled nodes, and their answers back.

    Args:
        arrive: Hands an event from outside to a host at once.
        commit_ns: The time that a disk commit takes.
    """

    def __init__(
        self,
        loop: _EventLoop,
        log: RequestLog,
        arrive: Callable[[Host, Event], None],
        commit_ns: Duration,
    ) -> None:
        self._loop = loop
        self._log = log
        self._arrive = arrive
        self._commit_ns = commit_ns
        self.open: dict[int, dict[int, PendingRequest]] = {}
        """The requests that each host has received and not answered, by its index and their ids."""
        self.on_answer: Callable[[Host, int, Answer], None] = lambda host, number, answer: None
        """An observer of every answer, with the id of its request."""

    def ask(
        self,
        request: ClientRequest,
        watcher: RequestWatcher | None = None,
        blobs: Mapping[Cid, Content] | None = None,
    ) -> None:
        """Schedule a request for the current time. A refusal becomes a warning of the run.

        Args:
            blobs: The files that the request needs, which are uploaded whenever the node lacks any.
        """
        pending = self._log.open(request, watcher, self._loop.now)
        pending.blobs = blobs or {}
        pending.repeat = lambda delay_ns: self._loop.call_after(delay_ns, self._send, pending)
        self._loop.call_after(0, self._send, pending)

    def _send(self, pending: PendingRequest) -> None:
        loop = self._loop
        request = pending.request
        host = loop.host(request.node)
        try:
            self._upload(host, pending.blobs)
        except NoRoomError as error:
            return self._settle(host, pending, RequestRefusal.from_error(error))
        if host.node is None:
            self._arrive(host, RequestMade(pending.number, request.body, request.caller))
            return self._settle(host, pending, SOURCE_DOWN)
        mesh_size = len(loop.hosts) - len(loop.gone_names())
        pending.patience_ns = request.patience_at(host.node, mesh_size)
        body = pending.watcher.prepared(host, request.body)
        facts = HostFacts(
            has_orbits=bool(host.config.lattice) or PlanGeometry(loop.plan).has_orbits
        )
        self.open.setdefault(host.index, {})[pending.number] = pending
        pending.sent_at = loop.now
        if host.disk.sickness:
            self.watch_store(host, pending)
        self._arrive(host, RequestMade(pending.number, body, request.caller, facts))

    def watch_store(self, host: Host, pending: PendingRequest) -> None:
        """Check at a daemon's intervals whether an open request waits for a sick disk."""
        delay_ns = STORE_TIMEOUT_NS - (self._loop.now - pending.sent_at) % STORE_TIMEOUT_NS
        self._loop.call_after(delay_ns, self._check_stored, host, pending, pending.sent_at)

    def _check_stored(self, host: Host, pending: PendingRequest, sent_at: Instant) -> None:
        if pending.number not in self.open.get(host.index, ()) or pending.sent_at != sent_at:
            return
        blockage = host.disk.sickness and host.disk.sickness.blockage(host.name)
        if blockage and not host.is_paused:
            waits = "The request waits in memory, and is carried out unless the node stops first"
            refusal = RequestRefusal("not-stored", f"{blockage.message}. {waits}")
            self._receive(host, RequestAnswered(pending.number, refusal))
        else:
            self.watch_store(host, pending)

    def _upload(self, host: Host, blobs: Mapping[Cid, Content]) -> None:
        for cid, data in blobs.items():
            if host.node is not None and cid not in host.node.blobs.pins:
                self._arrive(host, BlobStored(host.blobs.put(data), len(data)))

    def before_event(self, host: Host) -> None:
        """Let the watchers look at a host that has open requests."""
        for pending in self.open[host.index].values():
            pending.watcher.before_event(host)

    def after_event(self, host: Host) -> None:
        """Tell the watchers what their requests have done in a host's latest event."""
        for request, event, _ in host.running.requests.performed:
            if pending := self.open[host.index].get(request.id):
                pending.watcher.on_performed(host, event)

    def on_answered(self, host: Host, answered: RequestAnswered) -> None:
        """Pass an answer on. As in a daemon, a result waits for the commits that have begun."""
        outcome = answered.outcome
        if host.disk.unsynced and (
            isinstance(outcome, RequestResult)
            or (is_sick(host.disk.sickness) and outcome.code in UNDECIDED_CODES)
        ):
            self._loop.call_after(self._commit_ns, self._receive_stored, host, answered)
        else:
            self._receive(host, answered)

    def _receive_stored(self, host: Host, answered: RequestAnswered) -> None:
        if host.disk.sickness:
            host.disk.sickness.after_commits(partial(self._receive, host, answered))
        else:
            self._receive(host, answered)

    def on_crash(self, host: Host) -> None:
        for pending in self.open.pop(host.index, {}).values():
            self._settle(host, pending, NO_ANSWER)

    def _receive(self, host: Host, answered: RequestAnswered) -> None:
        waiting = self.open.get(host.index, {})
        if pending := waiting.pop(answered.id, None):
            if not waiting:
                del self.open[host.index]
            self._settle(host, pending, answered.outcome)

    def _settle(self, host: Host, pending: PendingRequest, answer: Answer) -> None:
        self.on_answer(host, pending.number, answer)
        self._log.on_answer(pending, answer, self._loop.now)
