"""`Spawned`, the handle of the programs that one call of `Simulation.spawn` has started."""

import inspect
import reprlib
from collections.abc import Mapping
from functools import partial

from meshd.base.program_styles import is_async
from sim.drivers.scripts.stepped_run import SteppedRun
from sim.scenario.errors import ScenarioError
from sim.scenario.times import TimeSpan, span_ns

SPAWNED_NODES_MAX = 10_000
"""Maximum number of nodes in one call of `spawn`. Each needs a whole node and its handlers."""


class Spawned[T]:
    """A program that runs beside some nodes, and the values that it has returned there."""

    def __init__(self, run: SteppedRun, nodes: tuple[str, ...], results: Mapping[str, T]) -> None:
        self.nodes = nodes
        """The names of the nodes beside which the program runs."""
        self._run = run
        self._results = results

    @property
    def results(self) -> dict[str, T]:
        """The latest return value on each node where there is one, in the order of `nodes`."""
        return {name: self._results[name] for name in self.nodes if name in self._results}

    def wait(self, timeout: TimeSpan | None = None) -> dict[str, T]:
        """Let time pass until the program has returned once on every node, and return `results`.

        Args:
            timeout: The longest mission time to wait, in seconds, as text such as "90s", or as a
                `timedelta`. By default, wait until the end of the scenario.

        Raises:
            TimeoutError: If the timeout has passed. The programs and the run go on.
            ScenarioError: If the scenario has ended first, or `timeout` is not a duration.
        """
        run = self._run
        end = run.scenario.end
        until = end if timeout is None else run.mesh.now + span_ns(timeout)
        if not (run.is_finished and self._have_all_returned()):
            run.change(partial(run.run_until_true, self._have_all_returned, min(until, end)))
        missing = [name for name in self.nodes if name not in self._results]
        if not missing:
            return self.results
        late = f"the program has not returned on {reprlib.repr(missing)} {run.time_and_seed()}"
        if timeout is None or until > end:
            advice = "raise `duration`, or check what it waits for and that its node is up"
            raise ScenarioError(f"the scenario has ended, but {late}: {advice}")
        raise TimeoutError(late)

    def _have_all_returned(self) -> bool:
        return len(self._results) == len(self.nodes)

    def __repr__(self) -> str:
        return f"<Spawned, returned on {len(self._results)} of {len(self.nodes)} nodes>"


def check_spawn(nodes: tuple[str, ...], program: object, library: object) -> None:
    """Raise `ScenarioError` unless the arguments of `spawn` describe a program that can run."""
    if not 1 <= len(nodes) <= SPAWNED_NODES_MAX:
        advice = f"select from 1 to {SPAWNED_NODES_MAX:,}"
        raise ScenarioError(f"`spawn` was given {len(nodes):,} nodes: {advice}")
    yields = inspect.isgeneratorfunction(program) or inspect.isasyncgenfunction(program)
    if yields or not callable(program):
        raise ScenarioError(
            f"{program!r} is not a program: define `program(client, *args)` with `def` or "
            "`async def` and without `yield`, and pass it without calling it, as in "
            "spawn(nodes, program, *args)"
        )
    if library not in (None, "asyncio", "trio"):
        raise ScenarioError(f'`library` is "asyncio" or "trio", not {reprlib.repr(library)}')
    if library and not is_async(program):
        raise ScenarioError(f"{program!r} is a plain function, so leave out `library`")
