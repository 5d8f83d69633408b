"""The simulated operator of the daemons of the `full` and `real` drivers."""

from collections.abc import Callable, Coroutine
from typing import Any

import trio

from meshd.core.answers import RequestRefusal
from protocols.types import NodeId
from sim.drivers.daemons.daemon_requests import DaemonRequests
from sim.drivers.mesh import Mesh
from sim.drivers.operator_requests import OperatorAction, requests_of
from sim.engine.requests import Answer, RequestWatcher
from sim.scenario.actions import Announce, Drain, Serve, Standing, Undrain
from sim.scenario.node_selection import as_names

ANSWER_S = 1.0
"""Longest time for which the action `standing` waits for a refusal, as a daemon may be paused."""


class DaemonOperator:
    """Performs the timeline actions `announce`, `drain`, `undrain`, `serve` and `standing`."""

    def __init__(
        self, mesh: Mesh, requests: DaemonRequests, id_of: Callable[[str], NodeId]
    ) -> None:
        self._mesh = mesh
        self._requests = requests
        self._id_of = id_of
        self._drained: set[str] = set()
        self.has_services = False
        """Whether the run has asked for a service, so that its outcome counts the turns."""
        self.table: dict[type, Callable[[Any], Coroutine[Any, Any, str | None]]] = {
            Announce: self._post,
            Drain: self._drain,
            Undrain: self._undrain,
            Serve: self._serve,
            Standing: self._standing,
        }
        """The handler of each action type that the operator can perform."""

    async def recover(self) -> None:
        """End all drains."""
        await self._undrain(Undrain(nodes=tuple(sorted(self._drained))))

    async def _drain(self, action: Drain) -> None:
        self._drained.update(as_names(action.nodes))
        await self._post(action)

    async def _undrain(self, action: Undrain) -> None:
        self._drained.difference_update(as_names(action.nodes))
        await self._post(action)

    async def _serve(self, action: Serve) -> None:
        self.has_services = True
        await self._post(action)

    async def _standing(self, action: Standing) -> str:
        """Return the job's name, or "" if it is refused."""
        watcher = _AwaitedAnswer()
        await self._post(action, watcher)
        with trio.move_on_after(ANSWER_S):
            await watcher.answered.wait()
        return "" if watcher.is_refused else action.name

    async def _post(self, action: OperatorAction, watcher: RequestWatcher | None = None) -> None:
        requests, files = requests_of(action, self._mesh.seed, self._id_of, self._mesh.now)
        for request in requests:
            await self._requests.ask(request, watcher, [each[:] for each in files])


class _AwaitedAnswer(RequestWatcher):
    def __init__(self) -> None:
        self.answered = trio.Event()
        self.is_refused = False

    def on_answer(self, answer: Answer) -> None:
        self.is_refused = isinstance(answer, RequestRefusal)
        self.answered.set()
