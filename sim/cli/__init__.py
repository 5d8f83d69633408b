"""The `meshsim` command line: registers the commands, which live in this package's modules."""

from __future__ import annotations

import sys
from typing import Any, ClassVar

import typer

from meshd.cli import MeshCommand, SectionedGroup, program_options
from meshd.host.adapters.compiler import compile_kernels
from meshd.host.adapters.standard_output import checked_stdout
from meshd.host.adapters.terminal import print_status
from protocols.errors import MeshError
from sim.cli import (
    compare,
    crossvalidate,
    emulate,
    fleet,
    grade,
    history,
    judge,
    paper,
    path,
    plot,
    replay,
    run,
    scenarios,
    size,
    swarm,
    sweep,
    terminals,
    trace,
    traffic,
    transfer,
    validate,
    view,
)
from sim.cli.output import EXIT_INTERRUPTED, EXIT_USAGE, refuse

app = typer.Typer(
    name="meshsim",
    help="Run and analyse experiments on a simulated satellite network.",
    no_args_is_help=True,
    add_completion=False,
    context_settings={"help_option_names": ["-h", "--help"]},
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


class _Simulating(MeshCommand):
    """A command that first compiles the numba kernels, once for all its worker processes."""

    def invoke(self, ctx: Any) -> Any:
        compile_kernels(lambda line: print_status(f"meshsim: {line}"))
        return super().invoke(ctx)


class _Sections(SectionedGroup):
    """The top-level command group, whose help lists the commands under section headings."""

    sections: ClassVar[dict[str, tuple[str, ...]]] = {}
    described = None

    def invoke(self, ctx: Any) -> Any:
        """Run the chosen command. If it raises a `MeshError`, print it and exit with status 2."""
        try:
            return super().invoke(ctx)
        except MeshError as error:
            refuse(error)


for section, kind, commands in (
    (
        "Run experiments",
        _Simulating,
        (run.run, sweep.sweep, size.size, emulate.emulate, judge.judge, grade.grade),
    ),
    (
        "Study a constellation",
        _Simulating,
        (
            fleet.fleet,
            traffic.traffic,
            terminals.terminals,
            transfer.transfer,
            path.path,
            path.readback,
        ),
    ),
    ("Look at a run", _Simulating, (view.view, plot.plot)),
    ("Read results", MeshCommand, (compare.compare_, trace.trace, paper.figure)),
    (
        "Validate the model",
        _Simulating,
        (validate.validate, crossvalidate.crossvalidate, paper.reproduce, paper.field),
    ),
    ("Find bugs", _Simulating, (swarm.swarm, swarm.shrink, history.history, replay.replay)),
    ("Look up", MeshCommand, (scenarios.ls, scenarios.metrics, terminals.rain)),
):
    _Sections.sections[section] = tuple(command.__name__.rstrip("_") for command in commands)
    for command in commands:
        # A command with very many options keeps the rest of its help text in a constant.
        details = getattr(
            sys.modules[command.__module__], f"{command.__name__.upper()}_DETAILS", None
        )
        text = details and f"{command.__doc__}\n\n{details}"
        app.command(command.__name__.rstrip("_"), cls=kind, help=text)(command)


app.callback(cls=_Sections)(program_options)


@checked_stdout(EXIT_USAGE)
def main() -> None:
    """Run `meshsim` with the arguments of this process. Ctrl-C exits with status 130."""
    try:
        app()
    except KeyboardInterrupt:
        sys.exit(EXIT_INTERRUPTED)
