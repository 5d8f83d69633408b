"""The programs of `Simulation.spawn`, which start and end with their nodes under every driver."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from meshd.host.adapters.private_trio import remove_shields

if TYPE_CHECKING:
    from sim.drivers.programs.program_run import ProgramRun

CLEANUP_S = 5
"""Time for which a program's shielded cleanup may go on when its simulation is closed."""


class NodePrograms:
    """Runs each program once in each incarnation of its node.

    Args:
        spawn: Starts a trio task. All methods must be called in the thread of that trio run.
    """

    def __init__(self, spawn: Callable[[Callable[[], Awaitable[None]]], None]) -> None:
        self.is_cancelled = False
        self._spawn = spawn
        self._programs: defaultdict[str, list[Callable[[], ProgramRun]]] = defaultdict(list)
        self._runs: dict[str, list[ProgramRun]] = {}
        """The runs that have not finished their cleanup, for each node that has any."""

    def is_any_running(self) -> bool:
        return bool(self._runs)

    def runs_on(self, name: str) -> bool:
        return name in self._runs

    def add(self, name: str, new_run: Callable[[], ProgramRun], *, is_up: bool) -> None:
        """Run a program at each start of a node, and now if the node is up."""
        self._programs[name].append(new_run)
        if is_up:
            self.start(new_run())

    def start(self, run: ProgramRun, on_ended: Callable[[], None] = lambda: None) -> None:
        """Run a program once, until it ends or its node crashes."""
        self._runs.setdefault(run.program.node, []).append(run)
        self._spawn(partial(self._run, run, on_ended))

    def on_started(self, name: str) -> None:
        """Start the programs of a node that has started."""
        for new_run in self._programs.get(name, ()):
            self.start(new_run())

    def on_killed(self, name: str) -> None:
        """Cancel the programs of a node that has crashed, even where they are shielded."""
        for run in self._runs.get(name, ()):
            run.crash()

    def cancel(self) -> None:
        """Cancel all programs, and never start them again."""
        self.is_cancelled = True
        self._programs.clear()
        for runs in self._runs.values():
            for run in runs:
                run.cancel()

    def cancel_cleanup(self) -> None:
        """Let the cancellation reach the programs that have shielded themselves from it."""
        for runs in self._runs.values():
            for task in (run.task for run in runs if run.task):
                remove_shields(task)

    async def _run(self, run: ProgramRun, on_ended: Callable[[], None]) -> None:
        name = run.program.node
        try:
            if not run.is_cancelled:
                await run.run()
        finally:
            self._runs[name].remove(run)
            if not self._runs[name]:
                del self._runs[name]
            on_ended()
