"""Notices when the user's code asks whether a path exists, for which Python has no audit event."""

import functools
import genericpath
import os
import sys
from collections.abc import Callable, Container
from pathlib import Path
from types import FrameType
from typing import Any

KERNEL_FOLDERS = ("/dev/", "/proc/", "/sys/")
"""The folders whose entries are not ordinary files."""

_STANDARD_LIBRARY = (f"{Path(os.__file__).parent}/", "<frozen ")
"""The beginnings of the file names of the standard library's code."""

_OWN_FOLDER = f"{Path(__file__).parent}/"
"""The folder of the worker's own code."""

_WATCHERS = ("probes.py", "lookups.py", "stray_files.py", "environment.py")
"""The worker's files whose code runs in the middle of the user's, besides the audit hooks."""

_RUNNERS = ("main.py", "spans.py", "batch.py")
"""The worker's files that call the user's function, which may be one of the standard library."""


def watch_probes(on_missing: Callable[[Any], None]) -> None:
    """Report each path that code tests with `exists`, `isfile` or `isdir`, and does not find."""

    def watched(probe: Callable[..., bool]) -> Callable[..., bool]:
        @functools.wraps(probe)
        def probe_and_report(path: Any, *args: Any, **kwargs: Any) -> bool:
            is_found = probe(path, *args, **kwargs)
            if not is_found:
                on_missing(path)
            return is_found

        return probe_and_report

    for name in ("exists", "lexists", "isfile", "isdir"):  # `pathlib` and `glob` call these too.
        function = watched(getattr(genericpath, name))
        for module in (genericpath, os.path):
            setattr(module, name, function)


def is_called_by_user(through: Container[str] | None = None) -> bool:
    """Return whether the nearest caller outside the standard library is the user's own code.

    Args:
        through: The only packages of the standard library that may lie in between. Others, such
            as `mimetypes`, look at the machine for reasons of their own.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        code = frame.f_code
        file = code.co_filename
        if "-packages/" in file or "importlib" in file or code.co_name in ("makedirs", "which"):
            return False
        if file.startswith(_OWN_FOLDER):
            if not file.endswith(_WATCHERS) and code.co_name != "audit":
                return file.endswith(_RUNNERS)
        elif not file.startswith(_STANDARD_LIBRARY):
            return True
        elif through is not None:
            package = str(frame.f_globals.get("__name__")).partition(".")[0]
            if package not in through and package != "collections":  # It has `Mapping.get`.
                return False
        frame = frame.f_back
    return False
