"""The end of a daemon: it drains, and says that it leaves, so that no node waits for it."""

from __future__ import annotations

import trio

from meshd.api.schema import DrainAnswer, StopAnswer
from meshd.core import Draining, Leaving
from meshd.daemon.context import DaemonContext
from meshd.jobs.shard_runner import RunState
from protocols.types import SECOND

DRAIN_S = 10.0
"""What shards that run, results that are fetched and packets on their way may take to end."""

GOODBYE_S = 0.3
"""How long the news that it leaves has to get out: gossip gathers for 20 to 100 ms."""


class Shutdown:
    """Drains one daemon within a bounded time, and tells the mesh that it leaves."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._clock = context.clock
        self._driver = context.driver
        self._node = context.node

    def stop(self) -> StopAnswer:
        """Promise to stop; `begin` does it."""
        return StopAnswer(stopping=True)

    async def begin(self) -> None:
        """Have the daemon leave, and end."""
        self._context.stop()

    async def drain(self) -> DrainAnswer:
        """Take nothing more on, wait for what ends soon, and give back the rest; what is left."""
        until = self._clock.now() + round(DRAIN_S * SECOND * self._clock.speed)
        with trio.move_on_after(DRAIN_S):  # also where the disk hangs
            await self._driver.submit(Draining(until))
            await self._driver.wait_until(lambda: not self._is_busy())
        with trio.move_on_after(GOODBYE_S):
            await self._driver.submit(Draining(0))
        shards = self._node.scheduler.runner.view()
        packets = self._node.forwarder.view()
        return DrainAnswer(shards=len(shards), packets=len(packets))

    async def leave(self) -> None:
        """Drain, and tell the others that this is no crash."""
        await self.drain()
        self._driver.post(Leaving())
        if self._node.neighbours.view():
            await trio.sleep(GOODBYE_S)

    def _is_busy(self) -> bool:
        """Whether something here may soon have ended: a shard, or a packet that was sent on."""
        states = (run.state for _, run in self._node.scheduler.runner.view())
        on_its_way = any(custody.sent_to is not None for custody in self._node.forwarder.view())
        return on_its_way or any(state in (RunState.RUNNING, RunState.DONE) for state in states)
