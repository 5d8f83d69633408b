"""Terminal output for `meshd` and `meshsim`.

Data goes to stdout. Status lines, progress, warnings and errors go to stderr. Control characters
are escaped, so that a name or message from another node cannot add lines or control the terminal.
"""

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
from unicodedata import east_asian_width

import msgspec

from meshd.base.escaping import for_terminal, json_for_terminal

QUIET_S = 1.0
"""Seconds before a progress line first appears, so that quick operations show none."""

LOG_QUIET_S = 3.0
"""Seconds before `live_progress` first reports if stderr is a file or a pipe.

This is longer than `QUIET_S`, so that a slow load of the kernels does not clutter a log.
"""

REDRAW_S = 0.2
"""Minimum interval between updates of a progress line on a terminal, in seconds."""

LOG_EVERY_S = 5.0
"""Minimum interval between progress lines if stderr is a file or a pipe, in seconds."""

NO_PROGRESS_VARIABLE = "MESHD_NO_PROGRESS"
"""Environment variable that turns off all progress lines if it is set and not empty."""

_CLEAR = "\r\x1b[K"
"""Escape sequence that moves the cursor to the start of the line and erases the line."""

_DEFAULT_COLUMNS = 80
"""Width assumed for a terminal that does not report its size, in characters."""

_lock = threading.Lock()
_tasks: list[threading.Event] = []
"""Stack with the stop event of each active `live_progress`. Only the innermost is shown."""


def print_line(*lines: object) -> None:
    """Print each argument as one line of data on stdout, escaping control characters."""
    _write(sys.stdout, "".join(f"{for_terminal(str(line))}\n" for line in lines))


def print_status(*lines: str) -> None:
    """Print each argument as one status line on stderr, escaping control characters."""
    _write(sys.stderr, "".join(f"{for_terminal(line)}\n" for line in lines))


def print_json(answer: Any) -> None:
    """Print a value on stdout as one line of JSON, in UTF-8 regardless of the locale."""
    print_bytes(f"{json_for_terminal(msgspec.json.encode(answer).decode())}\n".encode())


def print_bytes(data: bytes) -> None:
    """Write bytes to stdout unchanged, or with control characters escaped if it is a terminal."""
    if sys.stdout.isatty():
        _write(sys.stdout, for_terminal(data.decode(errors="backslashreplace"), lines=True))
    else:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def can_redraw() -> bool:
    """Return whether stderr is a terminal on which a progress line can be erased.

    A terminal with TERM=dumb, such as that of a program in the emulator, knows no escape sequences.
    """
    return sys.stderr.isatty() and os.environ.get("TERM") != "dumb"


def _write(stream: TextIO, text: str, *, transient: bool = False) -> None:
    """Erase any progress line, and then write and flush text.

    Text that is `transient` is itself a progress line, which the next write erases.
    """
    with _lock:
        if ProgressLine.is_drawn:
            sys.stderr.write(_CLEAR)
            sys.stderr.flush()
        ProgressLine.is_drawn = transient
        stream.write(_encodable(text, stream))
        stream.flush()


def _encodable(text: str, stream: TextIO) -> str:
    """Replace the characters that a stream's encoding cannot represent with backslash escapes."""
    encoding = stream.encoding or "utf-8"
    return text.encode(encoding, "backslashreplace").decode(encoding)


def _cut_to_terminal(text: str) -> str:
    """Truncate text to the width of stderr's terminal, since a wrapped line cannot be erased."""
    try:
        columns = os.get_terminal_size(sys.stderr.fileno()).columns
    except OSError, ValueError:
        columns = 0
    # Some terminals wrap as soon as the last column is written, so it is left empty.
    room = (columns or _DEFAULT_COLUMNS) - 1
    text = _encodable(text, sys.stderr)
    for index, character in enumerate(text):
        room -= 2 if east_asian_width(character) in ("W", "F") else 1
        if room < 0:
            return text[:index]
    return text


class ProgressLine:
    """A progress indicator on stderr, used as a context manager.

    On a terminal it is a single line that is truncated to fit, redrawn in place and erased on exit.
    In a file or a pipe, a new line is written at most every `LOG_EVERY_S`. Nothing is shown during
    the first `QUIET_S`, if `quiet` is true, or if MESHD_NO_PROGRESS is set.
    """

    is_drawn: ClassVar[bool] = False
    """Whether a progress line is on the terminal and must be erased before other output."""

    def __init__(self, *, quiet: bool = False) -> None:
        self._quiet = quiet or bool(os.environ.get(NO_PROGRESS_VARIABLE))
        self._next_at = time.monotonic() + QUIET_S

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        if ProgressLine.is_drawn:
            _write(sys.stderr, "")

    def show(self, text: str) -> None:
        """Display `text` as the current progress, unless it is too soon for another update."""
        now = time.monotonic()
        if self._quiet or now < self._next_at:
            return
        terminal = can_redraw()
        self._next_at = now + (REDRAW_S if terminal else LOG_EVERY_S)
        line = for_terminal(text)
        _write(sys.stderr, _cut_to_terminal(line) if terminal else f"{line}\n", transient=terminal)


@contextmanager
def working(task: str) -> Iterator[Callable[[float], None]]:
    """Show a task's name and elapsed time as a progress line while the block runs.

    Yields a function that the block may call with the fraction completed, from 0 to 1.
    """
    began = time.monotonic()
    done = ""

    def advance(share: float) -> None:
        nonlocal done
        done = f"{share:.0%} in "

    with live_progress(lambda: f"{task} ... {done}{time.monotonic() - began:.0f} s"):
        yield advance


@contextmanager
def live_progress(describe: Callable[[], str]) -> Iterator[None]:
    """Keep a progress line up to date from a background thread while the block runs.

    The thread calls `describe` for the text of each update. If these blocks are nested, only the
    innermost is shown.
    """
    ended = threading.Event()

    def tick() -> None:
        with suppress(OSError), ProgressLine() as line:
            ended.wait(0 if can_redraw() else LOG_QUIET_S)
            while not ended.wait(REDRAW_S):
                if _tasks[-1] is ended:
                    line.show(describe())

    ticker = threading.Thread(target=tick, daemon=True)
    _tasks.append(ended)
    ticker.start()
    try:
        yield
    finally:
        ended.set()
        ticker.join()
        _tasks.remove(ended)


@contextmanager
def full_screen() -> Iterator[Callable[[list[str], float], str]]:
    """Switch the terminal to its alternate screen, and restore it when the block exits.

    Yields a function that draws the given lines and waits up to the given number of seconds for a
    key press. It returns the key, "" on a timeout, or "q" if stdin is closed.
    """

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


def print_notice(line: str) -> None:
    """Print a line on stderr after the name of the running command, `meshd` or `meshsim`."""
    program = "meshsim" if sys.argv[0].endswith("meshsim") else "meshd"
    print_status(f"{program}: {line}")


def print_warning(line: str) -> None:
    print_notice(f"warning: {line}")
