"""Tests that Ctrl-C ends a demo, and that nothing on the way out waits for ever."""

import signal
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from meshd.demo.interrupt import run_interruptibly
from meshd.host.adapters.libp2p.dial import hang_up
from tests import patience


def test_ctrl_c_during_a_finalizer_still_ends_the_demo_and_a_second_would_kill() -> None:
    handlers = []

    class Garbage:
        def __del__(self) -> None:
            signal.raise_signal(signal.SIGINT)

    async def demo() -> None:
        try:
            with patience.fail_after(5):
                Garbage()
                await trio.sleep_forever()
        finally:
            handlers.append(signal.getsignal(signal.SIGINT))

    before = signal.getsignal(signal.SIGINT)
    with pytest.raises(KeyboardInterrupt):
        run_interruptibly(demo)
    assert handlers == [signal.SIG_DFL] and signal.getsignal(signal.SIGINT) == before


def test_hanging_up_gives_up_on_a_connection_that_never_closes() -> None:
    async def close() -> None:
        await trio.sleep(3_600)

    async def seconds_to_hang_up() -> float:
        socket = SimpleNamespace(close=trio.lowlevel.checkpoint)
        stuck: Any = SimpleNamespace(close=close, muxed_conn=SimpleNamespace(secured_conn=socket))
        began = trio.current_time()
        await hang_up(stuck, within_s=1.0)
        return trio.current_time() - began

    assert trio.run(seconds_to_hang_up, clock=trio.testing.MockClock(autojump_threshold=0)) < 60
