"""Connects an interactive program to the user's terminal through a pseudo-terminal, as ssh does.

The user's terminal is in raw mode meanwhile, so Ctrl-C and Ctrl-Z reach the program's foreground
job instead of the emulator.
"""

import fcntl
import os
import termios
import tty
from contextlib import suppress
from typing import Any, Self


class TerminalRelay:
    """Copies bytes between this process's terminal and a pseudo-terminal, within a `with` block."""

    def __init__(self, ours: int, theirs: int) -> None:
        self._ours = ours
        self._theirs = theirs
        self._saved: list[Any] = []
        self._typed = b""

    def __enter__(self) -> Self:
        self._saved = termios.tcgetattr(0)
        termios.tcsetattr(self._theirs, termios.TCSANOW, self._saved)
        os.set_blocking(self._ours, False)
        self.catch_up()
        tty.setraw(0, termios.TCSANOW)
        return self

    def __exit__(self, *error: object) -> None:
        with suppress(termios.error):  # The terminal may have been closed.
            termios.tcsetattr(0, termios.TCSANOW, self._saved)

    def pass_input(self) -> bool:
        """Pass on what the user has typed, and return whether the terminal is still open."""
        typed = _read(0)
        self._typed += typed
        self.catch_up()
        return bool(typed)

    def pass_output(self) -> bool:
        """Show what the program has written, and return whether it can write more."""
        unshown = written = _read(self._ours)
        with suppress(OSError):
            while unshown:
                unshown = unshown[os.write(1, unshown) :]
        return bool(written)

    def catch_up(self) -> None:
        """Pass on the window's size, and any input that the program has had no room for."""
        with suppress(OSError):
            size = fcntl.ioctl(0, termios.TIOCGWINSZ, bytes(8))
            fcntl.ioctl(self._ours, termios.TIOCSWINSZ, size)
            self._typed = self._typed[os.write(self._ours, self._typed) :]


def take_terminal() -> None:
    """Make standard input the controlling terminal of this session leader, for job control."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65_536)
    except OSError:  # The other side has closed.
        return b""
