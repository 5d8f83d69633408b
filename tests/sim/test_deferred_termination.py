"""SIGTERM becomes one exception, wherever it interrupts a run."""

import signal
import sys
import time
from types import FrameType

import pytest

from sim.sweep.signals import Terminated, interruptible
from tests.sim.modes.drawn_traffic import run_in

STREAMING = {
    "duration": "60s",
    "members": ["a", "b"],
    "cables": [{"between": ["a", "b"]}],
    "timeline": [{"at": "2s", "do": "stream", "from": "a", "to": "b", "writes": 50}],
}


class SignalsWhenFreed:
    def __del__(self) -> None:
        signal.raise_signal(signal.SIGTERM)


@pytest.mark.long
@pytest.mark.parametrize(
    "function", ["reschedule", "deadline_to_sleep_time", "task_exited", "HostContexts.__init__"]
)
def test_a_signal_within_trio_ends_the_run_and_leaves_trio_usable(function: str) -> None:
    def on_call(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and function in (frame.f_code.co_name, frame.f_code.co_qualname):
            sys.setprofile(None)
            signal.raise_signal(signal.SIGTERM)

    before = run_in("full", STREAMING).trace_hash
    with pytest.raises(Terminated), interruptible():
        sys.setprofile(on_call)
        run_in("full", STREAMING)
    assert run_in("full", STREAMING).trace_hash == before


@pytest.mark.parametrize("rest_s", [0, 30])
def test_a_signal_within_a_finalizer_is_not_lost(rest_s: int) -> None:
    before = signal.getsignal(signal.SIGALRM), sys.unraisablehook
    slept_s = 0
    with pytest.raises(Terminated, match="SIGTERM"), interruptible():
        SignalsWhenFreed()
        time.sleep(rest_s)
        slept_s = rest_s
    assert slept_s == 0
    assert (signal.getsignal(signal.SIGALRM), sys.unraisablehook) == before
