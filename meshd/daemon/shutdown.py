"""Graceful shutdown: the daemon drains its work and announces that it is leaving the mesh.

Other nodes then carry on at once instead of waiting for a timeout.
"""

from __future__ import annotations

import trio

from meshd.api.schema import DrainAnswer, StopAnswer
from meshd.core import Draining, Leaving
from meshd.daemon.context import DaemonContext
from meshd.jobs.shard_runner import RunState
from protocols.types import SECOND

DRAIN_S = 10.0
"""Maximum real time that a drain waits for running shards, result transfers and packets
in flight.
"""

GOODBYE_S = 0.3
"""Time allowed for a stopping daemon's last announcements to be sent.

It exceeds the 20 to 100 ms for which gossip batches statements.
"""


class Shutdown:
    """The handlers that drain a daemon within a bounded time and make it leave the mesh."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._clock = context.clock
        self._driver = context.driver
        self._node = context.node

    def stop(self) -> StopAnswer:
        """Acknowledge a request to stop. `begin` starts the shutdown once the response is sent."""
        return StopAnswer(stopping=True)

    async def begin(self) -> None:
        """Start the daemon's graceful shutdown, without waiting for it to finish."""
        self._context.stop()

    async def drain(self) -> DrainAnswer:
        """Stop accepting work, wait up to `DRAIN_S` for current work, and hand back the rest.

        Returns:
            The numbers of shards and packets that this node still holds.
        """
        until = self._clock.now() + round(DRAIN_S * SECOND * self._clock.speed)
        with trio.move_on_after(DRAIN_S):  # bounds the wait even if the disk hangs
            await self._driver.submit(Draining(until))
            await self._driver.wait_until(lambda: not self._is_busy())
        with trio.move_on_after(GOODBYE_S):
            await self._driver.submit(Draining(0))
        shards = self._node.scheduler.runner.view()
        packets = self._node.forwarder.view()
        return DrainAnswer(shards=len(shards), packets=len(packets))

    async def leave(self) -> None:
        """Drain, then announce the departure so that other nodes do not take it for a crash."""
        await self.drain()
        self._driver.post(Leaving())
        if self._node.neighbours.view():
            await trio.sleep(GOODBYE_S)

    def _is_busy(self) -> bool:
        """Return whether a drain should keep waiting for a shard, its result or a packet
        in flight.
        """
        states = (run.state for _, run in self._node.scheduler.runner.view())
        on_its_way = any(custody.sent_to is not None for custody in self._node.forwarder.view())
        return on_its_way or any(state in (RunState.RUNNING, RunState.DONE) for state in states)
