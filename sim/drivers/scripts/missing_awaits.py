"""Finds the calls of async functions that an experiment script makes and never awaits.

Such a call does nothing, and its coroutine counts as true. Python merely warns when it discards
the coroutine. `AwaitWatch` takes the place of that warning, so it needs no list of the mesh's
methods and covers the script's own functions too.
"""

import gc
import inspect
import sys
import warnings
from types import CoroutineType, FrameType
from typing import Any, TypeAlias

from sim.drivers.scripts.script_loader import Script
from sim.scenario.errors import ScenarioError

_Coroutine: TypeAlias = "CoroutineType[Any, Any, Any]"

_HOOK = "_warn_unawaited_coroutine"
"""Name of the function in `warnings` that CPython calls with each coroutine that it discards.

The warning itself would not do, because many scripts filter out all warnings.
"""


class MissingAwait(ScenarioError):
    """The error that stops a script at the line after it has discarded a coroutine."""


class AwaitWatch:
    """A context in which a script fails as soon as it discards a call that it has not awaited.

    Args:
        mesh: The script's argument. Calls on it count in any file, and others only in the script
            and the modules beside it.
    """

    def __init__(self, script: Script, mesh: object) -> None:
        self._script = script
        self._mesh = mesh
        self.missing = ""
        """The error message for the first call that was never awaited, or "" if there is none."""

    def __enter__(self) -> AwaitWatch:
        self._warn = getattr(warnings, _HOOK)
        self._depth = sys.get_coroutine_origin_tracking_depth()
        self._tracer = sys.gettrace()
        setattr(warnings, _HOOK, self._on_discarded)
        sys.set_coroutine_origin_tracking_depth(1)
        return self

    def __exit__(self, *error: object) -> None:
        setattr(warnings, _HOOK, self._warn)
        sys.set_coroutine_origin_tracking_depth(self._depth)
        if self.missing:
            sys.settrace(self._tracer)

    def collect(self) -> None:
        """Find and close the calls that a script which has ended still keeps in some variable."""
        for each in gc.get_objects():
            if type(each) is CoroutineType and self._is_missed(each):
                self._note(each)
                each.close()

    def _is_missed(self, call: _Coroutine) -> bool:
        if not call.cr_origin or inspect.getcoroutinestate(call) != inspect.CORO_CREATED:
            return False
        return self._script.owns_file(call.cr_origin[0][0]) or self._is_on_mesh(call)

    def _is_on_mesh(self, call: _Coroutine) -> bool:
        return inspect.getcoroutinelocals(call).get("self", self) is self._mesh

    def _note(self, call: _Coroutine) -> None:
        assert call.cr_origin
        name = f"mesh.{call.__name__}" if self._is_on_mesh(call) else call.__name__
        self.missing = self.missing or (
            f"{self._script.place(*call.cr_origin[0][:2])}: `{name}(...)` was never awaited, so it "
            "did not run: put `await` before it"
        )

    def _on_discarded(self, call: _Coroutine) -> None:
        """Note a discarded call, and make the script raise at its next line.

        A finalizer cannot raise, but a trace function can. Otherwise a loop around a `run_for`
        that lacks its `await` would never end.
        """
        if not self._is_missed(call):
            self._warn(call)
            return
        self._note(call)
        frame = inspect.currentframe()
        while frame is not None:
            # A comprehension that fails discards its calls in code without a line, and then passes
            # the exception on. Stopping it there would hide the script's own error.
            if self._script.owns_file(frame.f_code.co_filename) and frame.f_lineno:
                frame.f_trace = self._stop
            frame = frame.f_back
        sys.settrace(lambda frame, event, argument: None)

    def _stop(self, frame: FrameType, event: str, argument: object) -> Any:
        if event == "line":
            raise MissingAwait(self.missing)
        return self._stop
