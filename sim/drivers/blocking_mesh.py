"""`BlockingMesh`, which offers every call of `ExperimentMesh` without `await`.

Its methods are generated from those of `ExperimentMesh`, with their signatures and docstrings, so
a call is defined only once.
"""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Iterator
from functools import partial, wraps
from time import perf_counter
from typing import TYPE_CHECKING, Any, Self, TypeVar, get_args

from meshd.core.roster import forget_statements
from protocols.errors import InputError, MeshError
from protocols.tag import tag_of
from protocols.types import SECOND, Instant
from sim.drivers.call_script import CallScript
from sim.drivers.discrete_event import NodeMesh
from sim.drivers.experiment_mesh import ExperimentMesh
from sim.drivers.scenario_runner import ScenarioRunner
from sim.drivers.stepping import Stepper, ThreadStepper
from sim.engine.identity import forget_signatures
from sim.invariants.checker import Violation
from sim.scenario.actions import Action, ApplicationAction, Publish, PublishSky
from sim.scenario.errors import ScenarioError
from sim.scenario.modes import mode_of
from sim.scenario.schema import Scenario
from sim.scenario.script_actions import may_do, script_actions
from sim.scenario.topology import Topology

T = TypeVar("T")

_PREPARED = (get_args(ApplicationAction), (Publish,), (PublishSky,))
"""The groups of actions for which nodes are prepared at their start, if the run may have one."""

READING_CALLS = frozenset(
    (
        *("packet", "letter", "job", "is_right", "was_damaged", "problems", "usage", "work"),
        *("satellites_over", "state", "states", "metrics", "table"),
    )
)
"""The calls that leave a run unchanged. They are not recorded, and work after it has ended."""


def _with_calls(cls: type[T]) -> type[T]:
    """Give a class a counterpart of each public method and property of `ExperimentMesh`."""
    for name, member in inspect.getmembers(ExperimentMesh):
        if not name.startswith("_"):
            setattr(cls, name, _method(member) if callable(member) else _property(member))
    return cls


def _method(method: Callable[..., Any]) -> Callable[..., Any]:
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


def _property(member: property) -> property:
    return property(lambda self: member.__get__(self._run.calls), doc=member.__doc__)


def _reusable(value: Any) -> Any:
    """Turn an iterator into a list, because both the call and its record read it."""
    return list(value) if isinstance(value, Iterator) else value


@_with_calls
class BlockingMesh:
    """A mesh of the `heap` driver whose calls return when they are done. It needs no event loop."""

    def __init__(self, scenario: Scenario, topology: Topology, seed: int, *, trace: bool) -> None:
        mode = mode_of(scenario, topology.folder, "heap")
        has_tasks = may_do(scenario, topology.folder, *get_args(ApplicationAction))
        stepper = ThreadStepper() if has_tasks else Stepper()
        # Each seed has other node ids, with which these caches would fill tens of megabytes.
        for forget in (forget_statements, forget_signatures, tag_of.cache_clear):
            stepper.on_close.callback(forget)
        self._release = weakref.finalize(self, stepper.close)
        try:
            nodes: NodeMesh = stepper.call(partial(NodeMesh, scenario, topology, seed, mode))
            if nodes.users:
                stepper.on_close.callback(nodes.users.world.close)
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

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...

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
        self.script = CallScript(script_actions(scenario, topology.folder).words)
        self.wall_s = 0.0
        """The real time that the calls which change the run have taken."""
        self.is_finished = False
        self.failure = ""
        """The exception that has left the nodes in the middle of an event, or "" if none has."""
        self._world = nodes.world
        self._world.trace.is_hashed = trace
        self._unprepared = tuple(
            group for group in _PREPARED if not may_do(scenario, topology.folder, *group)
        )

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
        self._check_prepared(action)
        return await super().act(action)

    def schedule(self, at: Instant, action: Action) -> None:
        self._check_prepared(action)
        super().schedule(at, action)

    def _check_prepared(self, action: Action) -> None:
        if any(type(action) in group for group in self._unprepared):
            word = type(action).__struct_config__.tag
            advice = f'make the mesh with Simulation(..., actions=["{word}"])'
            message = f"the nodes must be prepared for `{word}` when they start: {advice}"
            raise InputError("unsupported-action", message)

    def warn_at_line(self, message: str) -> None:
        where = self.stepper.calling_line()
        self.warn(f"{where}: {message}", where)

    def measure(self, name: str, value: float, where: str = "") -> None:
        super().measure(name, value, self.stepper.calling_line())
