"""All that `meshd` and `meshsim` print. A line is one line, whatever names and letters it has.

Data goes to stdout; status lines, progress, warnings and errors go to stderr."""

from __future__ import annotations

import os
import select
import shutil
import signal
import sys
import termios
import threading
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, ClassVar, Self, TextIO

import msgspec

from meshd.escaping import for_terminal, json_for_terminal

QUIET_S = 1.0
LOG_QUIET_S = 3.0
"""Work that ends sooner shows no progress; in a file, a slow load of kernels is no news either."""

REDRAW_S = 0.2
LOG_EVERY_S = 5.0
"""Between two reports of progress: on a terminal, and in a file."""

NO_PROGRESS_VARIABLE = "MESHD_NO_PROGRESS"

_CLEAR = "\r\x1b[K"

_lock = threading.Lock()
_tasks: list[threading.Event] = []
"""Those at work; the innermost is shown."""


def print_line(*lines: object) -> None:
    """Lines of data, on stdout."""
    _write(sys.stdout, "".join(f"{for_terminal(str(line))}\n" for line in lines))


def print_status(*lines: str) -> None:
    """Lines for people, on stderr."""
    _write(sys.stderr, "".join(f"{for_terminal(line)}\n" for line in lines))


def print_json(answer: Any) -> None:
    """Data on stdout, as one line of JSON: UTF-8 in any locale."""
    print_bytes(f"{json_for_terminal(msgspec.json.encode(answer).decode())}\n".encode())


def print_bytes(data: bytes) -> None:
    """A document on stdout: byte for byte, except to a terminal."""
    if sys.stdout.isatty():
        _write(sys.stdout, for_terminal(data.decode(errors="backslashreplace"), lines=True))
    else:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def _write(stream: TextIO, text: str, *, transient: bool = False) -> None:
    with _lock:
        if ProgressLine.is_drawn:
            sys.stderr.write(_CLEAR)
            sys.stderr.flush()
        ProgressLine.is_drawn = transient
        encoding = stream.encoding or "utf-8"
        stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
        stream.flush()


class ProgressLine:
    """Progress on stderr: one line that is rewritten on a terminal, else a line now and then."""

    is_drawn: ClassVar[bool] = False

    def __init__(self, *, quiet: bool = False) -> None:
        self._quiet = quiet or bool(os.environ.get(NO_PROGRESS_VARIABLE))
        self._next_at = time.monotonic() + QUIET_S

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        if ProgressLine.is_drawn:
            _write(sys.stderr, "")

    def show(self, text: str) -> None:
        now = time.monotonic()
        if self._quiet or now < self._next_at:
            return
        terminal = sys.stderr.isatty()
        self._next_at = now + (REDRAW_S if terminal else LOG_EVERY_S)
        _write(sys.stderr, for_terminal(text) + "\n" * (not terminal), transient=terminal)


@contextmanager
def working(task: str) -> Iterator[Callable[[float], None]]:
    """Shows a task and its time so far, from a thread. Yields a function for the share done."""
    began = time.monotonic()
    ended = threading.Event()
    done = ""

    def advance(share: float) -> None:
        nonlocal done
        done = f"{share:.0%} in "

    def tick() -> None:
        with suppress(OSError), ProgressLine() as line:
            ended.wait(0 if sys.stderr.isatty() else LOG_QUIET_S)
            while not ended.wait(REDRAW_S):
                if _tasks[-1] is ended:
                    line.show(f"{task} ... {done}{time.monotonic() - began:.0f} s")

    ticker = threading.Thread(target=tick, daemon=True)
    _tasks.append(ended)
    ticker.start()
    try:
        yield advance
    finally:
        ended.set()
        ticker.join()
        _tasks.remove(ended)


@contextmanager
def full_screen() -> Iterator[Callable[[list[str], float], str]]:
    """Yields a function that shows lines, waits so many seconds, and returns a key or ""."""

    def show(lines: list[str], seconds: float) -> str:
        width, height = shutil.get_terminal_size()
        rows = (_CLEAR + for_terminal(line)[:width] for line in lines[:height])
        _write(sys.stdout, "\x1b[H" + "\n".join(rows) + "\x1b[J")
        if not select.select([sys.stdin], [], [], seconds)[0]:
            return ""
        return os.read(sys.stdin.fileno(), 1).decode(errors="replace") or "q"

    settings = termios.tcgetattr(sys.stdin)
    handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        tty.setcbreak(sys.stdin)
        _write(sys.stdout, "\x1b[?1049h\x1b[?25l")
        yield show
    finally:
        _write(sys.stdout, "\x1b[?25h\x1b[?1049l")
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)
        signal.signal(signal.SIGTERM, handler)


def print_warning(line: str) -> None:
    print_status(f"meshd: warning: {line}")
