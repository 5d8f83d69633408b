"""The small JSON files in a daemon's home, and the record of those that it could not restore."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from meshd.core import Note
from meshd.daemon.api.schema import Problem
from meshd.daemon.driver import Driver
from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.workers.child.passing_errors import PASSING_ERRORS
from protocols.errors import MALFORMED

READ_DELAYS_S = (0.1, 1.0, 4.0)
"""Delays before the retries of a read that has met a passing error at the start of a daemon."""


@dataclass(frozen=True)
class SavedFile[Saved]:
    """A value of one type that a daemon keeps across restarts, as JSON in a file of its own."""

    path: Path
    kind: type[Saved]
    failures: RestoreFailures | None = None
    """The record that shows a failure to restore the value, until the file is written again."""

    def read(self) -> Saved | None:
        """Return the saved value, or None if there is no file.

        Raises:
            OSError: If the file cannot be read. One of `MALFORMED` is raised if it is invalid.
        """
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=self.kind)
        except FileNotFoundError:
            return None

    def restore(self, loss: str, advice: str) -> Saved | None:
        """Read the value, and report an unreadable file. `loss` says what follows from that."""
        try:
            return self._read_patiently()
        except (OSError, *MALFORMED) as error:
            self.report(f"{self.path} cannot be read, so {loss}: {error}", advice)
            return None

    def _read_patiently(self) -> Saved | None:
        """Read the value, and try again after an error that says nothing about the file."""
        for delay_s in READ_DELAYS_S:
            try:
                return self.read()
            except OSError as error:
                if error.errno not in PASSING_ERRORS:
                    raise
            time.sleep(delay_s)  # The daemon is still starting, so nothing waits for this.
        return self.read()

    def report(self, message: str, advice: str, code: str = "unreadable-file") -> None:
        """Record that what is saved here has not come back."""
        assert self.failures is not None
        self.failures.add(self.path, code, message, advice)

    def write(self, value: Saved) -> None:
        """Replace the value atomically and durably.

        Raises:
            MeshError: "unwritable-file" if the file cannot be written.
        """
        write_atomically(self.path, msgspec.json.encode(value))
        if self.failures is not None:
            self.failures.clear(self.path)


class RestoreFailures:
    """Remembers the saved models, endpoint, exposures and forwards that did not come back.

    `meshd up`, `meshd status` and `meshd doctor` show each failure until the user has set up its
    subject again, which replaces the file that it was saved in.
    """

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._problems: dict[Path, Problem] = {}

    def __iter__(self) -> Iterator[Problem]:
        return iter(self._problems.values())

    def add(self, path: Path, code: str, message: str, advice: str) -> None:
        """Record that what is saved in `path` could not be restored, and log it as an event."""
        self._problems[path] = Problem(code, message, advice)
        self._driver.report(Note(code, {"message": f"{message}; {advice}"}))

    def clear(self, path: Path) -> None:
        """Forget the failure of a file that has been written again."""
        self._problems.pop(path, None)
