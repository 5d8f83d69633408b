"""Runs commands side by side, and remembers which have passed so that a later run skips them."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

WORKERS = 3
"""Number of steps that run at once. Three suit two cores, because tests often wait for daemons."""

CLEAN_UP_S = 30
"""Time, in seconds, that an interrupted step gets to stop its daemons before it is killed."""


@dataclass(frozen=True)
class Step:
    """A command that passes if it exits with 0."""

    name: str
    command: Sequence[str]
    alone: bool = False
    """Whether the step needs the processors for itself."""


class Runner:
    """Runs steps, and keeps a log of each in `folder`, with a mark if it has passed."""

    def __init__(self, folder: Path, say: Callable[[str], None]) -> None:
        self._folder = folder
        self._say = say
        self._running: dict[subprocess.Popen[bytes], tuple[Step, float]] = {}

    def has_passed(self, step: Step) -> bool:
        return (self._folder / f"{step.name}.passed").exists()

    def log_of(self, step: Step) -> Path:
        return self._folder / f"{step.name}.log"

    def run(self, steps: Sequence[Step]) -> list[Step]:
        """Run, in order, each step that has not passed yet, and return those that fail."""
        self._folder.mkdir(parents=True, exist_ok=True)
        try:
            for step in steps:
                if not self.has_passed(step):
                    self._wait_until_at_most(0 if step.alone else WORKERS - 1, steps)
                    self._start(step)
                    if step.alone:
                        self._wait_until_at_most(0, steps)
            self._wait_until_at_most(0, steps)
        finally:
            self._interrupt()
        return [step for step in steps if not self.has_passed(step)]

    def _start(self, step: Step) -> None:
        with self.log_of(step).open("wb") as log:
            process = subprocess.Popen(
                step.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
        self._running[process] = (step, time.monotonic())

    def _wait_until_at_most(self, count: int, steps: Sequence[Step]) -> None:
        while len(self._running) > count:
            time.sleep(0.05)
            for process in [each for each in self._running if each.poll() is not None]:
                step, began = self._running.pop(process)
                lines = self.log_of(step).read_text(errors="replace").strip().splitlines()
                verdict = "FAILED" if process.returncode else "passed"
                line = f"{step.name} {verdict} in {time.monotonic() - began:.0f} s"
                if process.returncode == 0:
                    (self._folder / f"{step.name}.passed").write_text(f"{line}\n")
                passed = sum(map(self.has_passed, steps))
                self._say(f"[{passed}/{len(steps)}] {line}: {''.join(lines[-1:])}")

    def _interrupt(self) -> None:
        """Pass Ctrl-C on to the running steps, which have process groups of their own."""
        for process in self._running:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGINT)
        for process in self._running:
            try:
                process.wait(CLEAN_UP_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        self._running.clear()
