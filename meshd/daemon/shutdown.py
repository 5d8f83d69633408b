"""Draining, restarting and graceful shutdown of a daemon.

A daemon that stops first drains its work and announces that it is leaving the mesh. Other nodes
then carry on at once instead of waiting for a timeout.
"""

from contextlib import suppress

import trio

from meshd.core import Leaving
from meshd.core.answers import RequestResult
from meshd.core.operator_requests import (
    DrainEnded,
    EndDrain,
    StartDrain,
)
from meshd.daemon.api.schema import DrainAnswer, RestartAnswer, StopAnswer, UndrainAnswer
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.restart import Restarter
from meshd.node.requests.drains import DRAIN_S, is_busy
from protocols.errors import MeshError
from protocols.jobspec import STOP_GRACE_S
from protocols.types import SECOND, NodeId

GOODBYE_S = 0.3
"""Time allowed for a stopping daemon's last announcements to be sent.

It exceeds the 20 to 100 ms for which gossip batches statements.
"""


class Shutdown:
    """The handlers that drain a daemon within a bounded time, and that restart or stop it.

    Args:
        restarter: Prepares the next start. It is None if the process runs several daemons.

    Attributes:
        is_stopping: Whether the daemon has been asked to stop or to restart.
    """

    def __init__(
        self, context: DaemonContext, applications: Applications, restarter: Restarter | None
    ) -> None:
        self.restarter = restarter
        self.is_stopping = False
        self._context = context
        self._applications = applications
        self._clock = context.clock
        self._driver = context.driver
        self._node = context.node

    def stop(self) -> StopAnswer:
        """Acknowledge a request to stop. `begin` starts the shutdown once the response is sent.

        A restart that is in progress becomes a shutdown.
        """
        self.is_stopping = True
        if self.restarter is not None:
            self.restarter.cancel()
        return StopAnswer(stopping=True)

    def restart(self) -> RestartAnswer:
        """Check that the daemon could start with its saved settings, and acknowledge the request.

        Raises:
            MeshError: "cannot-restart" if the daemon shares its process or is already stopping.
                Invalid settings raise the error that `meshd up` would report.
        """
        if self.restarter is None:
            message = "this daemon shares its process with others, as in the demo"
            raise MeshError("cannot-restart", f"{message}, so it cannot be restarted alone")
        if self.is_stopping:
            raise MeshError("cannot-restart", "the daemon is already stopping or restarting")
        warnings = self.restarter.prepare(self._context)
        self.is_stopping = True
        return RestartAnswer(warnings)

    async def begin(self) -> None:
        """Start the daemon's graceful shutdown, without waiting for it to finish."""
        self._context.stop()

    async def drain(self) -> DrainAnswer:
        """Stop accepting work, wait up to `DRAIN_S` for current work, and hand back the rest.

        The commands that are handed back then get their grace period, if they need it.

        Returns:
            The numbers of shards, packets, model replicas and outputs that this node still holds.
        """
        node = self._node
        ends_at = trio.current_time() + DRAIN_S
        request = StartDrain(round(DRAIN_S * SECOND * self._clock.speed))
        with trio.move_on_at(ends_at + GOODBYE_S):  # bounds the wait even if the disk hangs
            await self._context.ask(request, RequestResult)
        if self._replica_controllers():  # Models are served outside the node.
            with trio.move_on_at(ends_at):
                await self._driver.wait_until(lambda: not (node.is_drained and self._is_busy()))
        if node.is_drained:
            with trio.move_on_after(STOP_GRACE_S):
                await self._driver.wait_until(lambda: not node.scheduler.runner.schedule.stopping)
        held = [shard for _, shard in node.scheduler.runner.view()]
        return DrainAnswer(
            shards=len(held),
            outputs=sum(each.finished is not None and each.finished.code == "ok" for each in held),
            packets=len(node.forwarder.view()),
            replicas=len(self._replica_controllers()),
        )

    async def undrain(self) -> UndrainAnswer:
        """Accept work and relay packets again after a drain.

        Raises:
            MeshError: "draining" if the daemon is shutting down.
        """
        if self.is_stopping:
            raise MeshError("draining", "the daemon is stopping; it accepts work after its start")
        ended = await self._context.ask(EndDrain(), DrainEnded)
        return UndrainAnswer(ended.was_drained)

    async def leave(self) -> None:
        """Drain, then announce the departure so that other nodes do not take it for a crash."""
        self.is_stopping = True
        with suppress(MeshError):  # A node that refuses the drain must stop all the same.
            await self.drain()
        self._driver.post(Leaving())
        if self._node.neighbours.view():
            await trio.sleep(GOODBYE_S)

    def hand_over(self) -> None:
        """Pass the applications' open files on to the next start, if this is a restart."""
        if self.restarter is not None:
            for application in self._applications.all:
                self.restarter.keep_open(application.hand_over)

    def _is_busy(self) -> bool:
        """Return whether a drain should keep waiting for a shard, a packet or a model replica."""
        return is_busy(self._node) or self._can_move_replicas()

    def _replica_controllers(self) -> list[NodeId]:
        """Return the controller of each model replica that is loaded on this node."""
        return [node for each in self._applications.all for node in each.replica_controllers()]

    def _can_move_replicas(self) -> bool:
        """Return whether a replica here has a live controller, and another node offers slots."""
        controllers = self._replica_controllers()
        if not controllers:
            return False
        router = self._node.router
        me = self._context.me
        reachable = router.peek_delays_from(me, self._clock.now())
        alive = {
            node: member.presence.idle
            for node, member in self._node.cluster.directory.members.items()
            if node != me and node in reachable and not self._node.membership.verdict(node)
        }
        has_room = any(idle is not None and idle.slots for idle in alive.values())
        is_staying = not self.is_stopping
        return has_room and any(n in alive or (n == me and is_staying) for n in controllers)
