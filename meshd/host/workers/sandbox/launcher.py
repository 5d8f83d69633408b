"""Confines a new worker process, and then runs the worker's own module.

A process can enter a user namespace only while it has one thread, and Landlock restricts only the
threads that start later. Libraries start threads as they load, so the confinement comes first.
"""

import sys
from importlib import import_module

import msgspec

from meshd.base.child_python import python_command
from meshd.base.lasting_objects import lasting_objects
from meshd.host.workers.sandbox.confinement import Confinement, confine_self


def worker_command(module: str, confinement: Confinement | None, *arguments: str) -> list[str]:
    """Return the command line that calls a module's `main`, under a confinement if any."""
    described = msgspec.json.encode(confinement).decode()
    return python_command("-m", __name__, module, *arguments, described)


def main() -> None:
    """Apply the confinement in the last argument, and run the module that the first one names."""
    if confinement := msgspec.json.decode(sys.argv.pop(), type=Confinement | None):
        confine_self(confinement)
    with lasting_objects():
        module = import_module(sys.argv.pop(1))
    sys.exit(module.main())


if __name__ == "__main__":
    main()
