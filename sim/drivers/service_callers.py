"""The simulated clients of services with guardians, with their part of a run's history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from meshd.core.answers import RequestRefusal
from meshd.core.service_calls import CallService, ServiceReported
from meshd.orbits.sky import parse_duration
from protocols.types import SECOND, Instant
from sim.engine.requests import UNDECIDED_CODES, Answer, ClientRequest, RequestWatcher
from sim.history.entries import AppendToService, EndService, Entry, ReadService, Value
from sim.history.log import HistoryLog
from sim.outcomes.service_answers import ServiceOutcome
from sim.scenario.actions import AskServiceAction, ServiceAction, StopServiceAction
from sim.world import World


class ServiceCallers:
    """Performs the timeline actions `ask-service`, `show-service` and `stop-service`."""

    def __init__(self, world: World, log: HistoryLog) -> None:
        self._world = world
        self._log = log
        self._start = world.now
        self._starts = Counter[str]()
        """The number of services that may have been started under each name."""
        self._addresses: dict[str, str] = {}
        """The latest address that any client was given for each service."""
        self.outcomes: dict[str, ServiceOutcome] = {}
        """The outcome of each call, by the id that `perform` has returned."""

    def watch_start(self, name: str) -> RequestWatcher:
        """Return the watcher for a request that starts a service with guardians."""
        self._starts[name] += 1
        return _AnswerWatcher(partial(self._on_started, name))

    def perform(self, action: ServiceAction) -> str:
        """Make an action's request, and return its key in `outcomes`."""
        name = action.name
        call = f"call-{len(self.outcomes) + 1}"
        wait_s = parse_duration(action.wait) / SECOND
        body = CallService(self._addresses.get(name, name), "show", wait_s=wait_s)
        value: Value = ReadService(name)
        match action:
            case AskServiceAction():
                value = AppendToService(name, action.id or call)
                body = replace(body, verb="ask", id=value.id, text=value.id)
            case StopServiceAction():
                value = EndService(name)
                body = replace(body, verb="stop")
        self.outcomes[call] = ServiceOutcome(self._seconds(self._world.now))
        invoked = self._log.invoke(action.source, value)
        request = ClientRequest(action.source, body, f"`{body.verb}-service` of {name}")
        watcher = _AnswerWatcher(partial(self._on_answer, name, call, invoked))
        self._world.requests.ask(request, watcher)
        return call

    def read_all(self, *, final: bool = False) -> None:
        """Record the newest state and the guardians of each service, without sending a message."""
        world = self._world
        for name in (name for name, count in self._starts.items() if count == 1):
            copies = [
                (host.name, group)
                for host in world.hosts.values()
                if host.node and host.name not in world.revoked
                for group in host.node.guarded.named(name)
                if group.is_guardian
            ]
            if not copies:
                self._log.instant("", ReadService(name), "unknown-service", final=final)
                continue
            node, group = max(copies, key=lambda copy: (copy[1].committed.turn, copy[1].is_stopped))
            entries = world.recorder.ledgers.entries(group.committed.state)
            guardians = tuple(map(world.name_of, group.guardians))
            read = ReadService(name, group.committed.turn, entries, guardians, group.is_stopped)
            self._log.instant(node, read, final=final)

    def _on_started(self, name: str, answer: Answer) -> None:
        if isinstance(answer, ServiceReported):
            self._addresses[name] = answer.address
        elif isinstance(answer, RequestRefusal) and answer.code not in UNDECIDED_CODES:
            self._starts[name] -= 1
        if self._starts[name] > 1 and self._log.entries:
            self._world.recorder.warn(
                f"two services are called {name}, so the history omits their later answers: "
                "set `name`"
            )

    def _on_answer(self, name: str, call: str, invoked: Entry, answer: Answer) -> None:
        outcome = replace(self.outcomes[call], answered_s=self._seconds(self._world.now))
        if isinstance(answer, RequestRefusal):
            self.outcomes[call] = replace(outcome, code=answer.code)
            is_open = answer.code in UNDECIDED_CODES
            self._log.complete(invoked, "unknown" if is_open else "fail", code=answer.code)
            self._world.sometimes("a request to a service had an unknown outcome", is_open)
            return
        assert isinstance(answer, ServiceReported)
        self._addresses[name] = answer.address
        outcome = self.outcomes[call] = self._with_report(outcome, answer)
        value = invoked.value
        if isinstance(value, AppendToService | ReadService):
            value = replace(value, turn=outcome.turn, entries=outcome.entries)
        if isinstance(value, ReadService):
            value = replace(value, stopped=outcome.is_stopped)
        if self._starts[name] == 1:
            self._log.complete(invoked, "ok", value)

    def _with_report(self, outcome: ServiceOutcome, report: ServiceReported) -> ServiceOutcome:
        world = self._world
        status = report.status
        return replace(
            outcome,
            code="ok",
            turn=report.turn,
            entries=world.recorder.ledgers.entries(report.state),
            stored_s=self._seconds(status.stored_at) if status.turn else None,
            leader=world.name_of(status.leader.node) if status.leader else "",
            guardians=tuple(world.name_of(each.node) for each in status.guardians),
            is_current=status.is_current,
            is_stopped=status.is_stopped,
        )

    def _seconds(self, at: Instant) -> float:
        return (at - self._start) / SECOND


class _AnswerWatcher(RequestWatcher):
    def __init__(self, call: Callable[[Answer], None]) -> None:
        self._call = call

    def on_answer(self, answer: Answer) -> None:
        self._call(answer)
