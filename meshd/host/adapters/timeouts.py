"""A timeout for trio that leaves out the time in which this process did not run."""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from meshd.base.pauses import PauseAwareTimer
from protocols.types import SECOND, Instant


def real_now() -> Instant:
    """Return trio's monotonic clock in nanoseconds. This is real time, not mission time."""
    return round(trio.current_time() * SECOND)


@contextmanager
def move_on_after_running(seconds: float) -> Iterator[trio.CancelScope]:
    """Cancel a block as `trio.move_on_after` does, but count no pause of this process.

    Use it where a timeout blames somebody else, whose answer may have waited through the pause.
    """
    timer = PauseAwareTimer(round(seconds * SECOND), real_now())
    block = trio.CancelScope()
    watch = trio.CancelScope()

    async def cancel_when_expired() -> None:
        with watch:
            while (due_at := timer.next_deadline()) is not None:
                await trio.sleep_until(due_at / SECOND)
                timer.advance(max(due_at, real_now()))
            block.cancel()

    # A nursery would wrap the block's exceptions in a group.
    trio.lowlevel.spawn_system_task(cancel_when_expired)
    try:
        with block:
            yield block
    finally:
        watch.cancel()
