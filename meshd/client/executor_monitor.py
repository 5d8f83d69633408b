"""The background thread of an executor, which keeps slow and periodic work away from its calls."""

import logging
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from meshd.apps.executor.dispatch import Dispatcher
from meshd.client.connection import Client
from meshd.client.worker_link import WorkerLink
from protocols.errors import MeshError

TICK_S = 0.25
"""Interval at which the workers are reviewed."""

IDLE_S = 1.0
"""Time without a call after which a worker's slot may be given to other work."""

STOP_S = 5.0
"""Time that a stopped call has to end, before its worker is killed."""


class MonitoredSession(Protocol):
    """The parts of an `ExecutorSession` that its monitor reads."""

    id: str
    client: Client
    links: dict[int, WorkerLink]
    changed: threading.Condition
    dispatcher: Dispatcher
    is_closed: bool

    def demand(self) -> str:
        """Return the state of the calls, as the daemon takes it."""


class ExecutorMonitor:
    """Runs deferred tasks, reports the demand for workers, and kills those that ignore a stop."""

    def __init__(self, session: MonitoredSession) -> None:
        self._session = session
        self._tasks: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._idle_since: dict[tuple[int, int], float] = {}
        """The time since which each worker has been idle, by its number and its batch count."""
        self._stopping_since: dict[int, float] = {}
        self._reported: dict[str, Any] = {}
        self._is_dormant = False
        """Whether the daemon was last told that there are no calls."""

    def defer(self, task: Callable[[], None]) -> None:
        """Run a task on this thread. It takes no lock, so a finalizer may call it."""
        self._tasks.put(task)

    def wake(self) -> None:
        """Report the demand at once if the daemon believes that no worker is needed."""
        if self._is_dormant:
            self._is_dormant = False
            self._tasks.put(None)

    def is_spare(self, link: WorkerLink) -> bool:
        """Return whether a worker can be replaced unnoticed. The caller must hold the lock."""
        is_idle = self._session.dispatcher.is_idle(link.number)
        has_rested = (link.number, link.batches) in self._idle_since
        is_stateless = link.is_state_known and not link.has_state
        return is_idle and has_rested and is_stateless and not link.handles

    def run(self) -> None:
        """Work until the executor is closed."""
        due = time.monotonic() + TICK_S
        while not self._session.is_closed:
            task = None
            with suppress(queue.Empty):
                task = self._tasks.get(timeout=max(0.0, due - time.monotonic()))
            if task is not None:
                _run(task)
            if task is None or time.monotonic() >= due:
                self._kill_stuck_workers(time.monotonic())
                self._report_demand(time.monotonic())
                due = time.monotonic() + TICK_S

    def _kill_stuck_workers(self, now: float) -> None:
        session = self._session
        with session.changed:
            stopping = filter(session.dispatcher.is_running_stopped_call, session.links)
            since = {number: self._stopping_since.get(number, now) for number in stopping}
            stuck = [session.links[number] for number in since if now >= since[number] + STOP_S]
        self._stopping_since = since
        for link in stuck:
            if not link.is_killed:
                link.is_killed = True
                with suppress(MeshError):  # The worker has ended meanwhile.
                    session.client.post(f"/v1/jobs/{link.started.job}/cancel")

    def _report_demand(self, now: float) -> None:
        session = self._session
        with session.changed:
            links = [x for x in session.links.values() if session.dispatcher.is_idle(x.number)]
            keys = [(link.number, link.batches) for link in links]
            since = self._idle_since = {key: self._idle_since.get(key, now) for key in keys}
            rested = (link for link in links if now >= since[link.number, link.batches] + IDLE_S)
            idle = [link.number for link in rested if self.is_spare(link)]
            demand = {"calls": session.demand(), "idle": idle}
            self._is_dormant = demand["calls"] == "none"
        if demand != self._reported:
            try:
                session.client.post(f"/v1/executors/{session.id}/demand", **demand)
            except MeshError:
                return
            self._reported = demand


def _run(task: Callable[[], None]) -> None:
    try:
        task()
    except BaseException:  # A future's callback may raise anything, even SystemExit.
        logging.getLogger("meshd").exception("a background task of the executor failed")
