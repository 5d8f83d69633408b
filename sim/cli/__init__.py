"""The `meshsim` command line: registers the commands, which live in this package's modules.

As in `meshd.cli`, a command's module is imported only when that command runs.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import click

from meshd.base.distribution import explaining_missing_parts, require_parts
from meshd.cli import MeshCommand, Program, SectionedGroup
from meshd.cli.output import INTERRUPTED, USAGE
from meshd.host.adapters.standard_output import checked_stdout
from protocols.errors import MeshError

SECTIONS = {
    "Run experiments": (
        *("run.run", "sweep.sweep", "size.size"),
        *("emulate.emulate", "judge.judge", "grade.grade"),
    ),
    "Study a constellation": (
        *("fleet.fleet", "traffic.traffic", "terminals.terminals"),
        *("transfer.transfer", "path.path", "path.readback"),
    ),
    "Look at a run": ("view.view", "plot.plot"),
    "Read results": ("compare.compare_", "trace.trace", "paper.figure"),
    "Validate the model": (
        *("validate.validate", "crossvalidate.crossvalidate"),
        *("paper.reproduce", "paper.field"),
    ),
    "Find bugs": ("swarm.swarm", "swarm.shrink", "history.history", "replay.replay"),
    "Look up": ("scenarios.ls", "scenarios.metrics", "terminals.rain"),
}
"""The commands by their heading in the help, each as "module.function"."""

_COMPILED_AHEAD = ("sweep", "size", "emulate", "judge", "grade", "field", "swarm")
"""The commands that start worker processes, or whose results depend on real time."""

_WITHOUT_KERNELS = ("compare", "trace", "figure", "ls", "metrics", "rain")
"""The commands that seldom or never call a kernel, and so need not import Numba."""


class _Simulating(MeshCommand):
    """A command that calls Numba kernels, and compiles them either ahead or on demand."""

    def invoke(self, ctx: click.Context) -> Any:
        from meshd.host.adapters.compiler import compile_kernels, compile_on_demand
        from sim.cli.output import print_notice

        if self.name in ("run", *_COMPILED_AHEAD):  # These would fail late, or in a worker.
            require_parts(f"meshsim {self.name}", "matplotlib", "networkx", "time_machine")
        (compile_kernels if self.name in _COMPILED_AHEAD else compile_on_demand)(print_notice)
        return super().invoke(ctx)


class _Sections(SectionedGroup):
    """The top-level command group, whose help lists the commands under section headings."""

    sections = SECTIONS
    described = None

    def invoke(self, ctx: click.Context) -> Any:
        with _reporting_errors():
            return super().invoke(ctx)


@contextmanager
def _reporting_errors() -> Iterator[None]:
    """Print a `MeshError` or the lack of a package, and exit with status 2."""
    try:
        with explaining_missing_parts():
            yield
    except MeshError as error:
        from sim.cli.output import refuse

        refuse(error)


PROGRAM = Program(
    "meshsim",
    "Run and analyse experiments on a simulated satellite network.",
    __name__,
    _Sections,
    class_of=lambda name: MeshCommand if name in _WITHOUT_KERNELS else _Simulating,
)
"""The commands of `meshsim`."""


@cache
def __getattr__(name: str) -> click.Group:
    """Build the group of all commands on first access to `sim.cli.app`."""
    if name != "app":
        raise AttributeError(name)
    return PROGRAM.build()


@checked_stdout(USAGE)
def main() -> None:
    """Run `meshsim` with the arguments of this process. Ctrl-C exits with status 130."""
    try:
        with _reporting_errors():
            app = PROGRAM.app_for_process()
        app(prog_name="meshsim")
    except click.exceptions.Exit as ending:
        sys.exit(ending.exit_code)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
