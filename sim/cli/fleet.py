"""`meshsim fleet`: gives figures for one constellation, and tests SpaceX's claims for its own."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.cli.output import Json, print_definitions, split_names
from meshd.host.adapters.terminal import print_line, print_status, working
from meshd.host.adapters.user_files import read_user_settings
from meshd.orbits.sky.presets import shell_warnings
from protocols.errors import InputError
from sim.cli.options import NoOut
from sim.cli.output import EXIT_UNMET, fail, print_warnings
from sim.cli.studies import StudyCommand, start_study
from sim.invariants.invariant import Violation
from sim.report.atomic import check_writable, drafts_folder
from sim.report.run_folder import REPORT_FILE
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.fleet.assumptions import Assumption

FleetArgument = Annotated[
    str | None,
    Argument(
        help="A preset such as spacex-odc, starcloud or suncatcher, or a constellation code such "
        "as D:550:53:1584/72/39.",
    ),
]
AssumptionsFile = Annotated[
    Path | None, Option(help="TOML file whose keys replace the default assumptions.")
]
ShowAssumptions = Annotated[
    bool,
    Option("--show-assumptions", help="Print all assumptions as a TOML file to edit, and exit."),
]
Place = Annotated[
    str | None,
    Option(
        "--from",
        metavar="PLACE",
        help="City or LAT,LON from which the night sky is seen. Default: Cairo.",
    ),
]
Night = Annotated[
    str | None, Option(help="Local date on which that night begins. Default: 2026-12-21.")
]
Only = Annotated[
    list[str] | None,
    Option(
        help="Questions to answer, separated by commas: power, heat, lifetime, crowding, sky, "
        "petabyte, ground. Default: all."
    ),
]
PageFolder = Annotated[
    Path | None,
    Option(
        "--out",
        "-o",
        help="Folder to write report.html and the tables to. Default: a new folder in runs/.",
    ),
]


def fleet(
    context: click.Context,
    constellation: FleetArgument = None,
    assumptions: AssumptionsFile = None,
    show_assumptions: ShowAssumptions = False,
    place: Place = None,
    date: Night = None,
    only: Only = None,
    out: PageFolder = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Report a fleet's power, heat, lifetime, crowding and night sky.

    For spacex-odc, the report tests the claims of SpaceX's filing for orbital data centres, and
    those of its critics. Any other fleet takes SpaceX's spacecraft, and gets figures without
    verdicts. The report also times the transfer of a petabyte, and simulates an hour without
    gateways. It is printed, and saved as one self-contained page. Every assumption is marked as
    filed, reported or ours.

    Example: meshsim fleet spacex-odc

    Example: meshsim fleet starcloud --only sky --from London --date 2027-03-20
    """
    from sim.research.fleet.assumptions import assumptions_toml

    command = start_study(context)
    assumed = _read_assumptions(assumptions, place, date)
    if show_assumptions:
        if json:
            raise InputError("bad-options", "--show-assumptions prints TOML: leave out --json")
        print_line(*assumptions_toml(assumed).splitlines())
        return
    if constellation is None:
        raise InputError("usage", "name a constellation, as in: meshsim fleet spacex-odc")
    names = _read_questions(only, is_sky_set=place is not None or date is not None)
    try:
        findings = _findings(command, constellation, names, assumed)
    except Violation as violation:
        fail(f"an invariant is broken in the scenario no-ground: {violation}", EXIT_UNMET)
    command.deliver(findings, _show)
    if command.folder:
        print_status(f"report: {command.folder / REPORT_FILE}")


def _read_questions(only: list[str] | None, is_sky_set: bool) -> list[str]:
    from sim.research.fleet.report import QUESTIONS, select_questions

    names = [name for words in only or () for name in split_names(words)]
    if only and not names:
        message = f"--only names no question; choose from {', '.join(QUESTIONS)}"
        raise InputError("bad-options", message)
    names = select_questions(names)
    if is_sky_set and "sky" not in names:
        message = "--from and --date apply only to the night sky: add sky to --only, or omit them"
        raise InputError("bad-options", message)
    return names


def _read_assumptions(
    file: Path | None, place: str | None, date: str | None
) -> dict[str, Assumption]:
    from sim.research.fleet.assumptions import parse_assumptions, with_value

    assumed = parse_assumptions(read_user_settings(file) if file else "", str(file))
    for name, value in (("place", place), ("date", date)):
        if value is not None:
            assumed = with_value(assumed, f"sky.{name}", value, f"--{name}")
    return assumed


def _findings(
    command: StudyCommand, constellation: str, names: list[str], assumed: dict[str, Assumption]
) -> Findings:
    from sim.research.fleet import report
    from sim.research.fleet.assumptions import assumptions_toml
    from sim.research.fleet.page import fleet_page
    from sim.research.fleet.shells import StudiedFleet

    studied = StudiedFleet.from_name(constellation)
    print_warnings([*shell_warnings(studied.shells), *report.idle_key_warnings(studied, assumed)])
    if command.folder:
        check_writable(drafts_folder(command.folder))
    chapters = []
    for number, name in enumerate(names, 1):
        with working(f"question {number} of {len(names)}: {name}"):
            chapters.append(report.write_chapter(name, studied, assumed))
    files = {"assumptions.toml": assumptions_toml(assumed)}
    if command.folder:
        with working("drawing the page"):
            files[REPORT_FILE] = fleet_page(studied, chapters, command.shell_command())
    summary = report.summary_of(studied, chapters)
    return Findings(summary, report.csv_tables_of(chapters), files=files)


def _show(summary: dict[str, Any]) -> None:
    from sim.research.fleet.answer import CLAIMANTS
    from sim.research.fleet.assumptions import ORIGIN_LABELS

    chapters = {name: each for name, each in summary.items() if isinstance(each, dict)}
    print_definitions([("report", summary["title"]), ("fleet", summary["description"])])
    print_line("")
    print_definitions([("QUESTION", "ANSWER"), *((n, c["answer"]) for n, c in chapters.items())])
    if summary["claims"]:
        print_line("")
        claims = [(CLAIMANTS[each["by"]], each["headline"]) for each in summary["claims"]]
        print_definitions([("SOURCE", "VERDICT"), *claims])
    used = {key: one for each in chapters.values() for key, one in each["assumptions"].items()}
    by_origin: dict[str, list[str]] = {}
    for key, one in used.items():
        value = one["value"] if isinstance(one["value"], str) else f"{one['value']:.12g}"
        by_origin.setdefault(one["origin"], []).append(f"{key}={value}")
    if used:
        print_line("")
        rows = [
            (label, ", ".join(by_origin[origin]))
            for origin, label in ORIGIN_LABELS.items()
            if origin in by_origin
        ]
        print_definitions([("ORIGIN", "ASSUMPTIONS"), *rows])
