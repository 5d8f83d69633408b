"""Temporary folders and files, which are removed even if SIGTERM or SIGHUP ends the process."""

import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_SIGNALS = (signal.SIGTERM, signal.SIGHUP)
"""The signals that end a process without unwinding its stack, unless it handles them."""

_owners: dict[Path, int] = {}
"""The id of the process that made each temporary path. A forked child leaves them alone."""


@contextmanager
def scratch_folder(parent: str | Path | None = None, prefix: str = "meshd-") -> Iterator[Path]:
    """Yield a new folder in `parent` or in TMPDIR, and remove it afterwards."""
    folder = tempfile.TemporaryDirectory(prefix=prefix, dir=parent)
    with removed_on_signal(Path(folder.name)) as path, folder:
        yield path


@contextmanager
def removed_on_signal(path: Path) -> Iterator[Path]:
    """Remove a file or folder if a signal ends the process during the block.

    The signal still ends the process. One that is ignored, as under nohup, or that has a handler of
    its own is left alone. Python lets only the main thread set handlers.
    """
    is_main = threading.current_thread() is threading.main_thread()
    caught = [each for each in _SIGNALS if is_main and signal.getsignal(each) == signal.SIG_DFL]
    _owners[path] = os.getpid()
    for each in caught:
        signal.signal(each, _remove_and_die)
    try:
        yield path
    finally:
        _owners.pop(path, None)
        for each in caught:
            if signal.getsignal(each) is _remove_and_die:
                signal.signal(each, signal.SIG_DFL)


def _remove_and_die(number: int, _frame: object) -> None:
    for path, owner in _owners.copy().items():
        if owner == os.getpid():
            shutil.rmtree(path, ignore_errors=True)
            with suppress(OSError):
                path.unlink()
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
