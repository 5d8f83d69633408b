"""Notices when the user's code asks whether a file exists, for which Python has no audit event."""

from __future__ import annotations

import functools
import genericpath
import os
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

_STANDARD_LIBRARY = (f"{Path(os.__file__).parent}/", "<frozen ")
"""The beginnings of the file names of the standard library's code."""

_OWN_FOLDER = f"{Path(__file__).parent}/"
"""The folder of the worker's own code."""


def watch_probes(on_missing: Callable[[Any], None]) -> None:
    """Report each path that the user's code tests with `exists` or `isfile`, and does not find.

    Libraries are left out, because some test a path only before they replace its file.
    """

    def watched(probe: Callable[..., bool]) -> Callable[..., bool]:
        @functools.wraps(probe)
        def probe_and_report(path: Any, *args: Any, **kwargs: Any) -> bool:
            is_found = probe(path, *args, **kwargs)
            if not is_found and is_called_by_user():
                on_missing(path)
            return is_found

        return probe_and_report

    for name in ("exists", "isfile"):
        function = watched(getattr(genericpath, name))
        for module in (genericpath, os.path):
            setattr(module, name, function)
    for name in ("exists", "is_file"):
        setattr(Path, name, watched(getattr(Path, name)))


def is_called_by_user() -> bool:
    """Return whether the nearest caller outside the standard library is the user's own code."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        file = frame.f_code.co_filename
        if "-packages/" in file or "importlib" in file:
            return False
        if not file.startswith((*_STANDARD_LIBRARY, _OWN_FOLDER)):
            return True
    return False
