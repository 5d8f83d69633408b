"""Finds the line at which a user's program computes or waits, for warnings and refusals."""

import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

from meshd.base.program_styles import is_users_code


def user_line(frames: Iterable[FrameType]) -> str:
    """Return the first of some frames that is the user's as "fire.py:12", or "" if none is."""
    for frame in frames:
        if is_users_code(str(frame.f_globals.get("__name__")), frame.f_code.co_filename):
            return f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}"
    return ""


def frames_of(thread: threading.Thread) -> list[FrameType]:
    """Return the stack of a thread, with the innermost frame first."""
    innermost = sys._current_frames().get(thread.ident or 0)
    return [frame for frame, _ in traceback.walk_stack(innermost)] if innermost else []


def awaiting_frames(coroutine: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine and of those that it awaits, innermost first."""
    if frame := getattr(coroutine, "cr_frame", None):
        yield from awaiting_frames(coroutine.cr_await)
        yield frame


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
