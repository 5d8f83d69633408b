"""The simulated clients of services, with their part of a run's history."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial

from msgspec import UNSET, msgpack
from msgspec.structs import replace

from meshd.core.answers import RequestRefusal
from meshd.core.service_calls import CallService, ServiceReported
from meshd.orbits.sky import parse_duration
from meshd.scheduler.services.service import SERVICE_ROW
from protocols.types import SECOND, Cid, Instant
from sim.engine.modelled_ledgers import LedgerProgram
from sim.engine.repeated_bytes import RepeatedBytes, cid_of_compacted
from sim.engine.requests import UNDECIDED_CODES, Answer, ClientRequest, RequestWatcher
from sim.history.entries import (
    AppendToService,
    EndService,
    Entry,
    ReadService,
    ReplaceProgram,
    Value,
)
from sim.history.log import HistoryLog
from sim.history.services import REJECTIONS
from sim.outcomes.service_answers import ServiceOutcome
from sim.scenario.actions import (
    AskServiceAction,
    Serve,
    ServiceAction,
    StopServiceAction,
    UpdateServiceAction,
)
from sim.scenario.workload import modelled_service_turn, placement_of
from sim.world import World


class ServiceCallers:
    """Performs the timeline actions that ask, show, update and stop a service."""

    def __init__(self, world: World, log: HistoryLog) -> None:
        self._world = world
        self._log = log
        self._start = world.now
        self._starts: dict[str, list[Serve]] = defaultdict(list)
        """The actions that may have started a service under each name."""
        self._watched: set[str] = set()
        """The names of the services that are in the history: those with guardians or callers."""
        self._addresses: dict[str, str] = {}
        """The latest address that any client was given for each service."""
        self.outcomes: dict[str, ServiceOutcome] = {}
        """The outcome of each call, by the id that `perform` has returned."""

    def watch_start(self, serve: Serve) -> RequestWatcher:
        """Model a new service's program, and return the watcher for the request that starts it."""
        self._starts[serve.name].append(serve)
        if (serve.guardians or 1) > 1:
            self._watched.add(serve.name)
        self._add_program(serve)
        return _AnswerWatcher(partial(self._on_started, serve))

    def perform(self, action: ServiceAction) -> str:
        """Make an action's requests, and return the key of the last one in `outcomes`."""
        self._watched.add(action.name)
        if not isinstance(action, AskServiceAction) or action.count is UNSET:
            return self._call(action)
        for number in range(1, action.count + 1):
            call = self._call(replace(action, id=action.id and f"{action.id}-{number}"))
        return call

    def read_all(self, *, final: bool = False) -> None:
        """Record the newest state and the guardians of each service, without sending a message."""
        for name in (name for name in sorted(self._watched) if len(self._starts[name]) == 1):
            if copies := list(self._copies(name)):
                node, read = max(copies, key=lambda copy: (copy[1].turn, copy[1].stopped))
                self._log.instant(node, read, final=final)
            else:
                self._log.instant("", ReadService(name), "unknown-service", final=final)

    def _copies(self, name: str) -> Iterator[tuple[str, ReadService]]:
        """Yield each node that stores a service, with the state that it knows to be committed."""
        world = self._world
        ledgers = world.recorder.ledgers

        def read(turn: int, state: Cid | None, nodes: tuple[str, ...], ended: bool) -> ReadService:
            program = ledgers.program_of(state).update
            return ReadService(name, turn, ledgers.entries(state), nodes, ended, program)

        for host in (host for host in world.hosts.values() if host.name not in world.revoked):
            if stored := host.rows.get(SERVICE_ROW.prefix + name):
                row = SERVICE_ROW.decode(stored)
                yield host.name, read(row.turn, row.state, (host.name,), row.stopped)
            for group in host.node.guarded.named(name) if host.node else ():
                if group.is_guardian:
                    last = group.committed
                    guardians = tuple(map(world.name_of, group.guardians))
                    yield host.name, read(last.turn, last.state, guardians, group.is_stopped)

    def _call(self, action: ServiceAction) -> str:
        name = action.name
        call = f"call-{len(self.outcomes) + 1}"
        wait_s = parse_duration(action.wait) / SECOND
        body = CallService(self._addresses.get(name, name), "show", wait_s=wait_s)
        value: Value = ReadService(name)
        blobs = {}
        match action:
            case AskServiceAction():
                is_bad = action.causes not in (UNSET, "kill")
                value = AppendToService(name, action.id or call, bad=is_bad)
                text = f"{value.id} {action.causes}" if action.causes else value.id
                body = replace(body, verb="ask", id=value.id, text=text, is_anonymous=not action.id)
            case UpdateServiceAction():
                value = ReplaceProgram(name, call, bad=bool(action.causes))
                starts = self._starts[name] or [Serve(source=action.source, name=name)]
                serve = replace(starts[-1], answers=action.answers)
                spec, file = self._add_program(serve, call, action.causes or "")
                blobs[cid_of_compacted(file)] = file
                body = replace(body, verb="update", id=call, spec=spec)
            case StopServiceAction():
                value = EndService(name)
                body = replace(body, verb="stop")
        self.outcomes[call] = ServiceOutcome(self._seconds(self._world.now))
        invoked = self._log.invoke(action.source, value)
        request = ClientRequest(action.source, body, f"`{body.verb}-service` of {name}")
        watcher = _AnswerWatcher(partial(self._on_answer, name, call, invoked))
        self._world.requests.ask(request, watcher, blobs)
        return call

    def _add_program(
        self, serve: Serve, update: str = "", fault: str = ""
    ) -> tuple[bytes, RepeatedBytes]:
        """Tell the workers how a program behaves, and return its encoded job spec and its file."""
        world = self._world
        turn, file = modelled_service_turn(world.seed, serve, update)
        program = LedgerProgram(len(turn.shards[0].command), bool(serve.answers), update, fault)
        world.recorder.ledgers.programs[turn.model] = program
        placement = placement_of(serve, lambda name: world.host(name).id)
        return msgpack.encode(replace(turn, placement=placement)), file

    def _on_started(self, serve: Serve, answer: Answer) -> None:
        if isinstance(answer, ServiceReported):
            self._addresses[serve.name] = answer.address
            self._watched.add(serve.name)  # It may have guardians by default.
        elif isinstance(answer, RequestRefusal) and answer.code not in UNDECIDED_CODES:
            self._starts[serve.name].remove(serve)

    def _on_answer(self, name: str, call: str, invoked: Entry, answer: Answer) -> None:
        outcome = replace(self.outcomes[call], answered_s=self._seconds(self._world.now))
        if isinstance(answer, RequestRefusal):
            self.outcomes[call] = replace(outcome, code=answer.code)
            is_open = answer.code in UNDECIDED_CODES
            self._log.complete(invoked, "unknown" if is_open else "fail", code=answer.code)
            self._world.sometimes("a request to a service had an unknown outcome", is_open)
            if answer.code in REJECTIONS:
                kind = "an update" if isinstance(invoked.value, ReplaceProgram) else "a request"
                self._world.sometimes(f"a service rejected {kind}")
            return
        assert isinstance(answer, ServiceReported)
        self._addresses[name] = answer.address
        outcome = self.outcomes[call] = self._with_report(outcome, answer)
        is_sealed = answer.is_forgotten and answer.state is None
        self._world.sometimes("a sealed id was repeated", is_sealed)
        self._world.sometimes("an updated program took a turn", bool(outcome.program))
        if len(self._starts[name]) == 1:
            program = self._world.recorder.ledgers.program_of(answer.state)
            self._log.complete(invoked, "ok", _answered(invoked.value, outcome, program))
        elif self._starts[name] and self._log.entries:
            self._world.recorder.warn(
                f"two services are called {name}, so the history omits their later answers: "
                "set `name`"
            )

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
            answer=None if report.answer is None else report.answer.decode(),
            is_forgotten=report.is_forgotten,
            program=world.recorder.ledgers.program_of(report.state).update,
        )

    def _seconds(self, at: Instant) -> float:
        return (at - self._start) / SECOND


def _answered(value: Value, outcome: ServiceOutcome, program: LedgerProgram) -> Value:
    """Return an operation of the history with its answer, whose state `program` has computed."""
    state = {"turn": outcome.turn, "entries": outcome.entries, "program": outcome.program}
    match value:
        case AppendToService():
            value = replace(value, answer=outcome.answer, forgotten=outcome.is_forgotten)
            return replace(value, **state, writes_answers=program.writes_answers)
        case ReadService():
            return replace(value, **state, stopped=outcome.is_stopped)
        case ReplaceProgram():
            return replace(value, turn=outcome.turn)
    return value


class _AnswerWatcher(RequestWatcher):
    def __init__(self, call: Callable[[Answer], None]) -> None:
        self._call = call

    def on_answer(self, answer: Answer) -> None:
        self._call(answer)
