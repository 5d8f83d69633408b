"""Confines a new worker process, and then runs the worker's own module.

A process can enter a user namespace only while it has one thread, and Landlock restricts only the
threads that start later. Libraries start threads as they load, so the confinement comes first.
"""

import runpy
import sys

import msgspec

from meshd.base.child_python import python_command
from meshd.host.workers.sandbox.confinement import Confinement, confine_self


def worker_command(module: str, confinement: Confinement | None, *arguments: str) -> list[str]:
    """Return the command line that runs a module with `arguments`, under a confinement if any."""
    if confinement is None:
        return python_command("-m", module, *arguments)
    described = msgspec.json.encode(confinement).decode()
    return python_command("-m", __name__, module, *arguments, described)


def main() -> None:
    """Apply the confinement in the last argument, and run the module that the first one names."""
    confinement = msgspec.json.decode(sys.argv.pop(), type=Confinement)
    confine_self(confinement)
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
