"""The `meshd` command line, which starts daemons and talks to them over their control sockets.

Each command is a function of the same name in a submodule. `COMMANDS` and `GROUPS` register them,
and `SECTIONS` orders them in `--help`. To keep startup fast, trio, libp2p, NumPy and the compiled
kernels are imported only when a command that needs them runs.
"""

from __future__ import annotations

import re
import sys
from functools import cache
from importlib import import_module
from typing import Annotated, Any, ClassVar

import typer
from typer._click.exceptions import ClickException, NoArgsIsHelpError
from typer._completion_classes import completion_init
from typer.core import TyperCommand, TyperGroup

from meshd.cli.output import FAILED, INTERRUPTED, USAGE, print_error
from meshd.host.adapters.terminal import print_status
from protocols.errors import InputError, MeshError

EPILOG = (
    "Exit codes: 0 ok, 1 failed, 2 usage, 3 no daemon, 4 not found, 5 no route or no "
    "node for a job, 6 job failed, 7 timeout, 130 interrupted."
)
"""List of exit codes at the end of every help page. The error reference is parsed from it."""


SECTIONS = {
    "Try it": ("demo", "local", "example"),
    "Run a daemon": ("up", "down", "restart", "drain", "undrain", "config", "unit"),
    "Inspect a daemon": ("dashboard", "top", "status", "id", "events", "doctor"),
    "Join a mesh": ("connect", "disconnect", "bootstrap", "operator", "peers", "nodes"),
    "Run work": ("run", "job", "region", "usage"),
    "Serve models": ("serve", "infer", "model"),
    "Move data": ("send", "recv", "letters", "blob"),
    "Tunnel traffic": ("forward", "proxy", "expose"),
    "Routes": ("route", "table", "ping", "trace"),
    "Orbits and links": ("constellations", "links", "elements", "topology", "export"),
    "Outages and close approaches": ("outage", "conjunctions"),
    "Starlink accounts": ("starlink",),
    "This program": ("version", "completion"),
}
"""Headings of `meshd --help`, each with the commands listed under it."""


class SectionedGroup(TyperGroup):
    """A command group that lists its commands under section headings in `--help`.

    Typer can only do this through rich, which takes 0.1 s to import.
    """

    sections: ClassVar[dict[str, tuple[str, ...]]] = SECTIONS

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, self.commands))
        room = formatter.width - width - 4
        for title, names in self.sections.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(n.ljust(width), self.commands[n].get_short_help_str(room)) for n in names]
                )


class SignedArgumentsCommand(TyperCommand):
    """A command that parses a negative number or a point (-17.8,179.9) as an argument.

    By default, the parser would reject either as an unknown option.
    """

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = {
            name for each in self.get_params(ctx) for name in each.opts + each.secondary_opts
        }
        before_end = args[: args.index("--")] if "--" in args else args
        unknown = [a for a in before_end if a.startswith("-") and a.split("=")[0] not in options]
        ctx.ignore_unknown_options = all(re.fullmatch(r"-[\d.].*", a) for a in unknown)
        return super().parse_args(ctx, args)


def _group(help: str, *commands: str) -> typer.Typer:
    """Create a Typer application from commands given as "module.function"."""
    group = typer.Typer(
        help=help,
        epilog=EPILOG,
        no_args_is_help=True,
        add_completion=False,
        context_settings={"help_option_names": ["-h", "--help"]},
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
    )
    for command in commands:
        function = _function(command)
        name = _name_of(command)
        # A command with very many options keeps the rest of its help text in a constant.
        details = getattr(sys.modules[function.__module__], f"{name.upper()}_DETAILS", None)
        text = details and f"{function.__doc__}\n\n{details}"
        group.command(name, cls=SignedArgumentsCommand, help=text, epilog=EPILOG)(function)
    return group


def _name_of(command: str) -> str:
    """Return the command name for a "module.function" entry, without a trailing underscore."""
    return command.partition(".")[2].rstrip("_")


def _function(command: str) -> Any:
    """Import and return the function that a "module.function" entry names."""
    module, name = command.split(".")
    return getattr(import_module(f"{__name__}.{module}"), name)


COMMANDS = (
    "up.up",
    "up.down",
    "maintenance.restart",
    "maintenance.drain",
    "maintenance.undrain",
    "unit.unit",
    "dashboard.dashboard",
    "top.top",
    "status.status",
    "status.id_",
    "status.peers",
    "status.nodes",
    "status.events",
    "status.version",
    "doctor.doctor",
    "connect.connect",
    "connect.disconnect",
    "connect.ping",
    "connect.trace",
    "route.route",
    "route.table",
    "sky.links",
    "sky.elements",
    "sky.constellations",
    "topology.topology",
    "export.export",
    "conjunctions.conjunctions",
    "usage.usage",
    "letters.send",
    "letters.recv",
    "letters.letters",
    "script.run",
    "serve.serve",
    "infer.infer",
    "tunnels.forward",
    "tunnels.proxy",
    "tunnels.expose",
    "demo.demo",
    "completion.completion",
)
"""Top-level commands, each as "module.function" within this package."""

GROUPS = {
    "config": (
        "Show and change the daemon's settings.",
        "config.show",
        "config.set_",
        "config.unset",
    ),
    "job": (
        "Submit jobs, monitor them and fetch their results.",
        "job.submit",
        "job_run.run",
        "job.validate",
        "job.plan",
        "job.ls",
        "job.show",
        "job.watch",
        "job.logs",
        "job.explain",
        "job.receipt",
        "job.cancel",
        "job.retry",
        "job_result.result",
    ),
    "blob": (
        "Store and fetch files, addressed by their content hash.",
        "blob.put",
        "blob.get",
        "blob.keep",
        "blob.ls",
    ),
    "region": (
        "List the satellites over a place and run services on them.",
        "region_capacity.catalog",
        "region.show",
        "region.run",
        "region.ls",
        "region.status",
        "region.ask",
        "region.stop",
    ),
    "outage": (
        "Announce outages, so that the mesh plans around them.",
        "outage.add",
        "outage.ls",
        "outage.cancel",
    ),
    "model": (
        "List, inspect and stop served models.",
        "model.ls",
        "model.status",
        "model.endpoint",
        "model.stop",
    ),
    "operator": (
        "Manage node certificates and access tokens.",
        "operator.init",
        "invite.invite",
        "operator.sign",
        "operator.revoke",
        "operator.grant",
        "operator.admit",
        "operator.show",
    ),
    "bootstrap": (
        "Manage the addresses that the daemon dials to join a mesh.",
        "connect.add",
        "connect.rm",
        "connect.ls",
    ),
    "starlink": ("Read the terminals of a Starlink business account.", "starlink.terminals"),
    "local": ("Start or remove a mesh of daemons on this machine.", "local.up", "local.down"),
    "example": ("Run example jobs on your own files.", "demo.magika"),
}
"""Command groups by name: the group's help text, followed by its "module.function" entries."""


def _show_version(wanted: bool) -> None:
    if wanted:
        _function("status.version")()
        raise typer.Exit


def _options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_show_version, is_eager=True, help="Show the version and exit."
        ),
    ] = False,
) -> None:
    pass


@cache
def build_app(word: str = "", second_word: str = "") -> typer.Typer:
    """Build the Typer application, importing only the command that is about to run.

    Importing every command would double the startup time.

    Args:
        word: The first command-line argument. If it names no command or group, all commands are
            loaded.
        second_word: The second argument, which selects a command within a group.
    """
    commands = [each for each in COMMANDS if _name_of(each) == word]
    is_named = bool(commands) or word in GROUPS
    about = "Run laser-linked satellites as one computer."
    app = _group(
        f"{about}\n\nTo try it, run: meshd demo --open", *(commands if is_named else COMMANDS)
    )
    for name, (help, *members) in GROUPS.items():
        if name == word or not is_named:
            named = [each for each in members if is_named and _name_of(each) == second_word]
            app.add_typer(_group(help, *(named or members)), name=name)
    app.callback(cls=SectionedGroup)(_options)
    return app


def __getattr__(name: str) -> typer.Typer:
    """Build the complete application on first access to `meshd.cli.app`."""
    if name != "app":
        raise AttributeError(name)
    return build_app()


def main() -> None:
    """Run the command in `sys.argv` and exit, reporting errors without a traceback."""
    completion_init()
    try:
        code = build_app(*sys.argv[1:3])(prog_name="meshd", standalone_mode=False)
    except NoArgsIsHelpError as error:
        print_status(*error.format_message().splitlines())
        code = USAGE
    except ClickException as error:
        code = _usage(error)
    except MeshError as error:
        code = print_error(error, _wants_json())
    except (KeyboardInterrupt, typer.Abort):
        code = INTERRUPTED
    except BrokenPipeError:
        sys.stderr.close()  # Otherwise Python prints a traceback when it flushes stdout at exit.
        code = FAILED
    sys.exit(code if isinstance(code, int) else 0)


def _usage(error: ClickException) -> int:
    """Print the parser's message about a bad option or argument, and return the exit code."""
    path = getattr(getattr(error, "ctx", None), "command_path", "meshd")
    message = error.format_message().rstrip(".")
    return print_error(InputError("usage", f"{message}; see: {path} --help"), _wants_json())


def _wants_json() -> bool:
    return "--json" in sys.argv
