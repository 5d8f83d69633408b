"""`BlockingMesh`, which offers every call of `ExperimentMesh` without `await`.

Each method wraps that of `ExperimentMesh`. It takes its docstring from there, and so do type
checkers its signature, so a call is defined only once.
"""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Coroutine, Iterator
from functools import partial, wraps
from time import perf_counter
from typing import Any, Concatenate, Final, ParamSpec, Self, TypeVar, overload

from meshd.core.roster import forget_statements
from meshd.orbits.contacts.plan import ContactPlan
from protocols.errors import MeshError
from protocols.tag import tag_of
from protocols.types import SECOND, Instant
from sim.drivers.call_script import CallScript
from sim.drivers.discrete_event import NodeMesh
from sim.drivers.experiment_mesh import ExperimentMesh
from sim.drivers.scenario_runner import ScenarioRunner
from sim.drivers.stepping import Stepper
from sim.engine.identity import forget_signatures
from sim.invariants.checker import Violation
from sim.outcomes.outcome import PairContacts
from sim.scenario.actions import Action, ApplicationAction
from sim.scenario.errors import ScenarioError
from sim.scenario.modes import mode_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

P = ParamSpec("P")
T = TypeVar("T")

READING_CALLS = frozenset(
    (
        *("packet", "letter", "job", "is_right", "was_damaged", "problems", "usage", "work"),
        *("satellites_over", "state", "states", "metrics", "table"),
    )
)
"""The calls that leave a run unchanged. They are not recorded, and work after it has ended."""


@overload
def _blocking(
    method: Callable[Concatenate[ExperimentMesh, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingMesh, P], T]: ...


@overload
def _blocking(
    method: Callable[Concatenate[ExperimentMesh, P], T],
) -> Callable[Concatenate[BlockingMesh, P], T]: ...


def _blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of `ExperimentMesh` as one of `BlockingMesh`, which needs no `await`."""
    call = f"{'await ' * inspect.iscoroutinefunction(method)}mesh.{method.__name__}"

    @wraps(method)
    def blocking(self: BlockingMesh, /, *arguments: Any, **keys: Any) -> Any:
        run = self._run
        arguments = tuple(map(_reusable, arguments))
        keys = {key: _reusable(value) for key, value in keys.items()}
        function = partial(method, run.calls, *arguments, **keys)
        if method.__name__ in READING_CALLS:
            return run.stepper.call(function)
        return run.change(function, partial(run.script.add, call, arguments, keys))

    return blocking


def _property(member: Any) -> Any:
    """Return a property of `ExperimentMesh` as one of `BlockingMesh`."""
    return property(lambda self: member.__get__(self._run.calls), doc=member.__doc__)


def _reusable(value: Any) -> Any:
    """Turn an iterator into a list, because both the call and its record read it."""
    return list(value) if isinstance(value, Iterator) else value


class BlockingMesh:
    """A mesh of the `heap` driver whose calls return when they are done. It needs no event loop."""

    names: Final[tuple[str, ...]] = _property(ExperimentMesh.names)
    stations: Final[tuple[str, ...]] = _property(ExperimentMesh.stations)
    plan: Final[ContactPlan | None] = _property(ExperimentMesh.plan)
    contacts: Final[tuple[PairContacts, ...]] = _property(ExperimentMesh.contacts)
    now: Final[Instant] = _property(ExperimentMesh.now)
    now_s: Final[float] = _property(ExperimentMesh.now_s)

    run_until = _blocking(ExperimentMesh.run_until)
    run_for = _blocking(ExperimentMesh.run_for)
    next_arrival = _blocking(ExperimentMesh.next_arrival)
    do = _blocking(ExperimentMesh.do)
    satellites_over = _blocking(ExperimentMesh.satellites_over)
    start = _blocking(ExperimentMesh.start)
    kill = _blocking(ExperimentMesh.kill)
    restart = _blocking(ExperimentMesh.restart)
    partition = _blocking(ExperimentMesh.partition)
    heal = _blocking(ExperimentMesh.heal)
    outage = _blocking(ExperimentMesh.outage)
    restore = _blocking(ExperimentMesh.restore)
    cut = _blocking(ExperimentMesh.cut)
    mend = _blocking(ExperimentMesh.mend)
    skew = _blocking(ExperimentMesh.skew)
    reboot = _blocking(ExperimentMesh.reboot)
    flip_bit = _blocking(ExperimentMesh.flip_bit)
    renew = _blocking(ExperimentMesh.renew)
    send = _blocking(ExperimentMesh.send)
    ping = _blocking(ExperimentMesh.ping)
    post = _blocking(ExperimentMesh.post)
    transfer = _blocking(ExperimentMesh.transfer)
    submit = _blocking(ExperimentMesh.submit)
    publish = _blocking(ExperimentMesh.publish)
    publish_sky = _blocking(ExperimentMesh.publish_sky)
    standing = _blocking(ExperimentMesh.standing)
    packet = _blocking(ExperimentMesh.packet)
    letter = _blocking(ExperimentMesh.letter)
    job = _blocking(ExperimentMesh.job)
    is_right = _blocking(ExperimentMesh.is_right)
    was_damaged = _blocking(ExperimentMesh.was_damaged)
    problems = _blocking(ExperimentMesh.problems)
    usage = _blocking(ExperimentMesh.usage)
    work = _blocking(ExperimentMesh.work)
    measure = _blocking(ExperimentMesh.measure)
    plot = _blocking(ExperimentMesh.plot)
    mark = _blocking(ExperimentMesh.mark)
    claim = _blocking(ExperimentMesh.claim)
    state = _blocking(ExperimentMesh.state)
    states = _blocking(ExperimentMesh.states)
    metrics = _blocking(ExperimentMesh.metrics)
    table = _blocking(ExperimentMesh.table)

    def __init__(self, scenario: Scenario, topology: Topology, seed: int, *, trace: bool) -> None:
        mode = mode_of(scenario, topology.folder, "heap")
        stepper = Stepper()
        # Each seed has other node ids, with which these caches would fill tens of megabytes.
        for forget in (forget_statements, forget_signatures, tag_of.cache_clear):
            stepper.on_close.callback(forget)
        self._release = weakref.finalize(self, stepper.close)
        try:
            nodes: NodeMesh = stepper.call(partial(NodeMesh, scenario, topology, seed, mode))
            stepper.on_close.callback(nodes.close)
            self._open: SteppedRun | None = SteppedRun(scenario, topology, nodes, stepper, trace)
        except BaseException:
            self._release()
            raise
        self.seed = self._run.calls.seed
        """The random seed of this run."""
        self.parameters = self._run.calls.parameters
        """The scenario's `parameters`, by name."""
        self.duration_s = self._run.calls.duration_s
        """The length of the scenario, in seconds."""

    @property
    def _run(self) -> SteppedRun:
        if self._open is None:
            raise ScenarioError("this simulation is closed: use it before `close`, or make another")
        return self._open

    def close(self) -> None:
        """Release the nodes, without advancing time or saving. A second call does nothing."""
        self._open = None
        self._release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class SteppedRun(ScenarioRunner):
    """The runner of a `BlockingMesh`, which also remembers the calls and whether they may go on."""

    def __init__(
        self, scenario: Scenario, topology: Topology, nodes: NodeMesh, stepper: Stepper, trace: bool
    ) -> None:
        super().__init__(scenario, topology, nodes, stepper.on_progress)
        self.stepper = stepper
        self.calls = ExperimentMesh(self)
        self.script = CallScript(has_sky_versions=nodes.sky_operator is not None)
        self.wall_s = 0.0
        """The real time that the calls which change the run have taken."""
        self.is_finished = False
        self.failure = ""
        """The exception that has left the nodes in the middle of an event, or "" if none has."""
        self._world = nodes.world
        self._world.trace.is_hashed = trace

    def change(
        self, function: Callable[[], Any], record: Callable[..., None] = lambda was_refused: None
    ) -> Any:
        """Perform a call that may change the run, record it, and return its result.

        Raises:
            ScenarioError: If the run has finished or failed.
        """
        if self.failure or self.is_finished:
            reason = self.failure or "the run has finished"
            raise ScenarioError(f"{reason}; read or save this simulation, or make another")
        began = perf_counter()
        before = self._world.trace.count
        was_refused = False
        try:
            return self.stepper.call(function)
        except BaseException as error:
            is_fatal = isinstance(error, Violation) or not isinstance(error, Exception)
            was_refused = not is_fatal and (
                isinstance(error, MeshError) or self._world.trace.count == before
            )
            if not was_refused:
                after_s = (self.mesh.now - self.mesh.start) / SECOND
                cause = f"{type(error).__name__}: {error}".removesuffix(": ")
                self.failure = f"the run was stopped after {after_s:g} s by {cause}"
            raise
        finally:
            self.wall_s += perf_counter() - began
            record(was_refused=was_refused)

    async def act(self, action: Action) -> str:
        if isinstance(action, ApplicationAction):
            await self.stepper.move_to_own_thread()
        return await super().act(action)

    def warn_at_line(self, message: str) -> None:
        where = self.stepper.calling_line()
        self.warn(f"{where}: {message}", where)

    def measure(self, name: str, value: float, where: str = "") -> None:
        super().measure(name, value, self.stepper.calling_line())
