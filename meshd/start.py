"""The entry points of `meshd` and `meshsim`, which handle Ctrl-C even during slow imports."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


def main() -> None:
    """Run the `meshd` command."""
    enter("meshd.cli")


def enter(package: str) -> None:
    """Import a package and call its `main`. Exit with status 130 and no traceback on Ctrl-C."""
    try:
        with lasting_objects():
            module = import_module(package)
        module.main()
    except KeyboardInterrupt:
        sys.exit(130)


@contextmanager
def lasting_objects() -> Iterator[None]:
    """Keep the garbage collector away from the objects of imports, which live until the exit.

    Scanning them would take a fifth of a short command.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
