"""Runs the procedures of a node's requests, and keeps those that wait until their deadlines."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from meshd.core import (
    ClockStepped,
    Effect,
    Event,
    ReportJob,
    RequestAbandoned,
    RequestAnswered,
    RequestMade,
)
from meshd.core.answers import RequestRefusal, RequestResult
from meshd.core.deadlines import DeadlineReporter
from meshd.core.requests import abandoned_error
from meshd.node.requests import jobs, operations
from meshd.node.requests.context import AskedNode, CallContext, EventClock
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitForAcceptance, WaitUntil
from protocols.errors import MeshError
from protocols.types import SECOND, Instant, JobId

OPEN_REQUESTS_MAX = 4_096
"""Maximum number of unanswered requests at a node. Another is refused before it has any effect."""


class PerformedEvent(NamedTuple):
    """An event by which a request has changed the node, with the effects that it had."""

    request: RequestMade
    event: Event
    effects: list[Effect]


@dataclass(slots=True)
class _OpenRequest:
    request: RequestMade
    steps: Procedure[RequestResult]
    is_abandoned: bool = False


class RequestDispatcher(DeadlineReporter):
    """The machine that answers requests. They are not stored, so a restart drops the open ones.

    `handle` only notes which requests can go on. The node calls `advance` when its other machines
    have finished with an event, so that no check sees a change that is half made.
    """

    def __init__(self, node: AskedNode, perform: Callable[[Event, Instant], list[Effect]]) -> None:
        self._node = node
        self._perform = perform
        self._clock = EventClock(0)
        self.open: dict[int, _OpenRequest] = {}
        """The unanswered requests by id."""
        self.performed: tuple[PerformedEvent, ...] = ()
        """The changes made by requests in the node's latest event, for ledgers and checkers."""
        self.on_performed: Callable[[PerformedEvent], None] | None = None
        """An observer of each such change, which is called before its effects are performed."""
        self.on_fault: Callable[[Exception], None] | None = None
        """Receives a procedure's unexpected exception. Without it, the node raises that."""
        self._ready: list[tuple[int, object]] = []
        """The requests that can go on, each with the value that its `yield` returns."""
        self._deadlines: dict[int, Instant] = {}
        self._is_due = False
        """Whether the timer has fired for a deadline that has not been handled yet."""
        self._conditions: dict[int, Callable[[], object]] = {}
        self._awaited_jobs: dict[int, JobId] = {}

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        if isinstance(event, RequestMade):
            return self._admit(event)
        if isinstance(event, RequestAbandoned):
            if event.id in self.open:
                self.open[event.id].is_abandoned = True
        elif isinstance(event, ClockStepped):  # A step of the clock is no time that anyone waited.
            self._deadlines = {key: at + event.by_ns for key, at in self._deadlines.items()}
        else:
            self._is_due = True
        return []

    def next_deadline(self) -> Instant | None:
        return min(self._deadlines.values(), default=None)

    def awaits(self, job: JobId) -> bool:
        """Return whether a request waits for a job to be accepted."""
        return job in self._awaited_jobs.values()

    def advance(self, caused: list[Effect], now: Instant) -> list[Effect]:
        """Run every request that can go on after an event, which has had the effects `caused`."""
        self._clock.at = now
        effects: list[Effect] = []
        while True:
            if self._awaited_jobs:
                self._find_decisions(caused)
            if self._conditions:
                self._poll_conditions()
            if self._is_due and not self._ready:  # A late timer may also bring what is awaited.
                self._expire(now)
            if not self._ready:
                return effects
            ready = self._ready
            self._ready = []
            caused = [effect for key, value in ready for effect in self._resume(key, value, now)]
            effects += caused

    def _admit(self, request: RequestMade) -> list[Effect]:
        assert request.id not in self.open, f"two open requests have the id {request.id}"
        if len(self.open) >= OPEN_REQUESTS_MAX:
            message = f"{OPEN_REQUESTS_MAX:,} requests wait at this node already; try again later"
            refusal = RequestRefusal.from_error(MeshError("busy", message))
            return [RequestAnswered(request.id, refusal)]
        kind = type(request.body)
        procedure = jobs.PROCEDURES.get(kind) or operations.PROCEDURES[kind]
        context = CallContext(self._node, self._clock, request.caller, request.facts)
        self.open[request.id] = _OpenRequest(request, procedure(context, request.body))
        self._ready.append((request.id, None))
        return []

    def _find_decisions(self, effects: list[Effect]) -> None:
        for effect in effects:
            if type(effect) is ReportJob and effect.what in ("accepted", "refused"):
                for key in [key for key, job in self._awaited_jobs.items() if job == effect.job]:
                    self._end_wait(key, effect)

    def _poll_conditions(self) -> None:
        """End one wait whose condition holds. That request may make the others' false again."""
        if not self._ready:
            key = next((key for key, holds in self._conditions.items() if holds()), None)
            if key is not None:
                self._end_wait(key, value=True)

    def _expire(self, now: Instant) -> None:
        self._is_due = False
        for key in [key for key, at in self._deadlines.items() if at <= now]:
            self._end_wait(key, False if key in self._conditions else None)

    def _end_wait(self, key: int, value: object) -> None:
        del self._deadlines[key]
        self._conditions.pop(key, None)
        self._awaited_jobs.pop(key, None)
        self._ready.append((key, value))
        self.report_deadline()

    def _resume(self, key: int, value: object, now: Instant) -> list[Effect]:
        """Run a request until it has to wait or is answered, and return its effects."""
        effects: list[Effect] = []
        steps = self.open[key].steps
        while True:
            try:
                step = steps.throw(value) if isinstance(value, MeshError) else steps.send(value)
            except StopIteration as end:
                return [*effects, self._answer(key, end.value)]
            except MeshError as error:
                return [*effects, self._answer(key, RequestRefusal.from_error(error))]
            except Exception as error:  # A procedure only reads, so the node is still sound.
                if self.on_fault is None:
                    raise
                self.on_fault(error)
                message = "meshd failed while it handled the request; see the daemon's log"
                return [*effects, self._answer(key, RequestRefusal("internal", message))]
            if step is BEFORE_CHANGE and self.open[key].is_abandoned:
                value = abandoned_error()
            elif not isinstance(step, WaitUntil | WaitForAcceptance):
                value = self._perform(step, now)
                self.performed += (PerformedEvent(self.open[key].request, step, value),)
                if self.on_performed:
                    self.on_performed(self.performed[-1])
                effects += value
            elif isinstance(step, WaitUntil) and step.holds():
                value = True
            else:
                self._begin_wait(key, step, now)
                return effects

    def _begin_wait(self, key: int, wait: WaitUntil | WaitForAcceptance, now: Instant) -> None:
        within_ns = self._node.cluster.pace.stretch(math.ceil(wait.within_s * SECOND))
        self._deadlines[key] = now + max(within_ns, 1)
        if isinstance(wait, WaitUntil):
            self._conditions[key] = wait.holds
        else:
            self._awaited_jobs[key] = wait.job
        self.report_deadline()

    def _answer(self, key: int, outcome: RequestResult | RequestRefusal) -> RequestAnswered:
        del self.open[key]
        return RequestAnswered(key, outcome)
