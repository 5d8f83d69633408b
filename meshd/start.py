"""The entry points of `meshd` and `meshsim`, which handle Ctrl-C even during slow imports."""

import sys
from importlib import import_module

from meshd.base.lasting_objects import lasting_objects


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
