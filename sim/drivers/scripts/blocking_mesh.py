"""`BlockingMesh`, which offers every call of `ExperimentMesh` without `await`.

Each method wraps that of `ExperimentMesh`. It takes its docstring from there, and so do type
checkers its signature, so a call is defined only once.
"""

from __future__ import annotations

import inspect
import warnings
import weakref
from collections.abc import Callable, Coroutine, Iterator
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, Final, Self, overload

from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import Instant
from sim.drivers.scripts.experiment_mesh import ExperimentMesh
from sim.drivers.scripts.stepped_run import SteppedRun
from sim.outcomes.outcome import PairContacts
from sim.scenario.errors import ScenarioError

if TYPE_CHECKING:
    from sim.predicted_sky import PredictedSky


READING_CALLS = frozenset(
    (
        *("packet", "letter", "job", "is_right", "was_damaged", "problems", "usage", "work"),
        *("satellites_over", "state", "states", "shard_runs", "metrics", "table", "answer"),
        *("requests", "distance_km", "links"),
    )
)
"""The calls that leave a run unchanged. They are not recorded, and work after it has ended."""


@overload
def _blocking[**P, T](
    method: Callable[Concatenate[ExperimentMesh, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingMesh, P], T]: ...


@overload
def _blocking[**P, T](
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
    """A mesh whose calls return when they are done. Its caller needs no event loop."""

    names: Final[tuple[str, ...]] = _property(ExperimentMesh.names)
    stations: Final[tuple[str, ...]] = _property(ExperimentMesh.stations)
    plan: Final[ContactPlan | None] = _property(ExperimentMesh.plan)
    contacts: Final[tuple[PairContacts, ...]] = _property(ExperimentMesh.contacts)
    sky: Final[PredictedSky] = _property(ExperimentMesh.sky)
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
    random_faults = _blocking(ExperimentMesh.random_faults)
    renew = _blocking(ExperimentMesh.renew)
    readmit = _blocking(ExperimentMesh.readmit)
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
    answer = _blocking(ExperimentMesh.answer)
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
    shard_runs = _blocking(ExperimentMesh.shard_runs)
    requests = _blocking(ExperimentMesh.requests)
    distance_km = _blocking(ExperimentMesh.distance_km)
    links = _blocking(ExperimentMesh.links)
    metrics = _blocking(ExperimentMesh.metrics)
    table = _blocking(ExperimentMesh.table)

    def __init__(self, run: SteppedRun) -> None:
        self._release = weakref.finalize(self, run.stepper.close)
        self._open: SteppedRun | None = run
        self._failed_claims = run.failed_claims
        self.driver = run.mesh.driver
        """The name of the driver: `heap` or `real`."""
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

    @property
    def failed_claims(self) -> tuple[str, ...]:
        """The descriptions of the claims that were false. They can be read after `close` too."""
        return tuple(self._failed_claims)

    def close(self) -> None:
        """Release the nodes, without advancing time or saving. A second call does nothing.

        Raises:
            MeshError: If real daemons or their timeline have failed since the last call.
            Exception: Whatever a spawned program raises while it is ended.
        """
        self._open = None
        self._release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        """Close the mesh, and warn of each false claim unless `finish` has given the verdict."""
        has_verdict = self._open is not None and self._open.is_finished
        self.close()
        for claim in () if has_verdict or any(error) else self.failed_claims:
            message = f"a claim is false with seed {self.seed}: {claim}"
            warnings.warn(message, RuntimeWarning, stacklevel=3)  # Skip `Simulation.__exit__`.
