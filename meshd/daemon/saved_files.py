"""The record of what a daemon could not restore from its home when it started."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar

import msgspec

from meshd.core import Note
from meshd.daemon.api.schema import Problem
from meshd.daemon.driver import Driver
from protocols.errors import MALFORMED

Saved = TypeVar("Saved")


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

    def read_list(self, path: Path, kind: type[list[Saved]], loss: str, advice: str) -> list[Saved]:
        """Return the list that is saved as JSON in `path`, or an empty list if there is none.

        An unreadable file is recorded as a failure, and `loss` says what follows from it.
        """
        try:
            return msgspec.json.decode(path.read_bytes(), type=kind)
        except FileNotFoundError:
            return []
        except (OSError, *MALFORMED) as error:
            self.add(path, "unreadable-file", f"{path} cannot be read, so {loss}: {error}", advice)
            return []

    def clear(self, path: Path) -> None:
        """Forget the failure of a file that has been written again."""
        self._problems.pop(path, None)
