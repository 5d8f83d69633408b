"""Options and output handling shared by the study commands, such as `meshsim traffic`.

A study computes its results from a constellation's geometry instead of running a scenario. It
prints a summary and saves tables, figures and the command that repeats it.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import click

from meshd.base.intake.functions import is_function_name, split_function_name
from meshd.base.intake.places import split_places
from meshd.base.options import Option
from meshd.host.adapters.access_files import read_access
from meshd.host.adapters.terminal import print_json, print_status, print_warning, working
from meshd.orbits.contacts.access_profile import RANGED, AccessProfile
from meshd.orbits.sky import format_time
from protocols.errors import InputError
from sim.report.study_folder import Findings, StudyRecord, folder_for, study_versions, write_study

if TYPE_CHECKING:
    from sim.research.study import Study

Start: TypeAlias = Annotated[
    str | None,
    Option(
        "--at",
        help="Start time of the study. Default: 2026-01-01T12:00Z, or with --catalog the newest "
        "epoch in the catalogue.",
    ),
]
Length: TypeAlias = Annotated[str, Option("--for", help="Time span to study, such as 200s or 1h.")]
RainRules: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--rain",
        help="Rain on ground links: a rain rate in mm/h (42), an ITU rain zone (K), the rate at "
        "one station (London=25), or a model setting (percent=0.1). Repeatable.",
    ),
]
Gateways: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--stations",
        help="Gateway locations: city names, NAME=LAT,LON in degrees, or a CSV or GeoJSON file. "
        "Repeatable.",
    ),
]
Out: TypeAlias = Annotated[
    Path | None,
    Option(
        "--out",
        "-o",
        help="Folder to write the tables and figures to. Default: a new folder in runs/.",
    ),
]
Access: TypeAlias = Annotated[
    str | None,
    Option(
        "--access",
        metavar="FILE|starlink",
        help="Add the delay, loss and outages of a user terminal's access link: starlink, or a "
        "profile from `meshsim validate --fit`. Default: geometry alone.",
    ),
]
AccessSeed: TypeAlias = Annotated[
    int, Option("--seed", min=0, help="Random seed of the access model.")
]

_NOT_REPEATED = ("out", "no_out", "json")
"""Options that affect only the output, and are left out of a study's recorded command."""


class StudyCommand:
    """One invocation of a study command: loads its constellation and outputs its results."""

    def __init__(self, context: click.Context, folder: Path | None) -> None:
        self._context = context
        self.folder = folder
        """The folder to write the results to, or None under `--no-out`."""
        self._options = {k: v for k, v in context.params.items() if k not in _NOT_REPEATED}

    def open(self, places: Sequence[str], duration: str, start: int | None = None) -> Study:
        """Load the constellation that the options name, and return the study to compute on.

        Args:
            places: Ground stations or satellites that the study needs. They come before those of
                `--stations`.
            duration: Time span of the study, such as "200s".
            start: Start instant in nanoseconds since 1970, which overrides `--at`.
        """
        if start is not None:
            self._options["at"] = format_time(start)
        study = open_options(self._options, places, duration)
        self.record_start(study)
        return study

    def record_start(self, study: Study) -> None:
        """Add a study's start time to the command that repeats it."""
        if study.has_orbits:  # a contact plan's times may be relative to when it is read
            self._options["at"] = format_time(study.start)

    def deliver(self, findings: Findings, show: Callable[[dict[str, Any]], None]) -> None:
        """Print the summary of the findings, and write the output folder if there is one.

        Args:
            show: Prints the summary as text. It is not called under `--json`.
        """
        json = self._context.params["json"]
        if not json:
            show(findings.summary)
        if self.folder is not None:
            with working("writing tables and figures"):
                write_study(self.folder, self._record(findings), findings)
            print_status(f"results: {self.folder}")
        if json:
            print_json({**findings.summary, "folder": self.folder and str(self.folder)})

    def shell_command(self) -> str:
        """Return the shell command that repeats this study."""
        return shlex.join(["meshsim", str(self._context.info_name), *self._words()])

    def _record(self, findings: Findings) -> StudyRecord:
        name = str(self._context.info_name)
        options = {k: str(v) if isinstance(v, Path) else v for k, v in self._options.items()}
        command = self.shell_command()
        inputs = dict(_digests(list(self._words())))
        return StudyRecord(name, command, options, inputs, findings.summary, study_versions())

    def _words(self) -> Iterator[str]:
        """Yield the command-line words that repeat this study: arguments and non-default
        options.
        """
        for parameter in self._context.command.params:
            value = self._options.get(str(parameter.name))
            if value is None or value == parameter.default:
                continue
            flag = [word for word in parameter.opts[:1] if word.startswith("-")]
            for each in value if isinstance(value, list | tuple) else [value]:
                yield from flag if each is True else (*flag, str(each))


def start_study(context: click.Context) -> StudyCommand:
    """Return the `StudyCommand` for this invocation.

    The output folder is checked first, so a folder that is in use is rejected before any work is
    done.
    """
    out = context.params["out"]
    no_out = context.params.get("no_out")
    if out and no_out:
        raise InputError("bad-options", "give --out or --no-out, not both")
    folder = None if no_out else folder_for(str(context.info_name), out and Path(out))
    return StudyCommand(context, folder)


def open_options(options: dict[str, Any], places: Sequence[str], duration: str) -> Study:
    """Load the study for the constellation, stations and start time in a command's options.

    Raises:
        MeshError: If the options do not name exactly one constellation, or `open_study` fails.
    """
    from meshd.host.offline import OfflineSource
    from sim.research.study import open_study

    if "plan" not in options and bool(options["constellation"]) == bool(options["catalog"]):
        raise InputError("usage", "give one of --constellation and --catalog")
    names = ("constellation", "catalog", "plan", "link")
    given: dict[str, Any] = {name: options.get(name) or None for name in names}
    source = OfflineSource(**given, adds_stations=not places)  # Such a study chooses its own.
    stations = split_places(options.get("stations"))
    return open_study(source, (*places, *stations), options["at"], duration)


def open_access(name: str | None) -> AccessProfile | None:
    """Read the profile that `--access` names, if any, and warn if it was fitted to a wrong path."""
    profile = read_access(name) if name else None
    warn_of_wrong_path(profile, str(name))
    return profile


def warn_of_wrong_path(profile: AccessProfile | None, name: str) -> None:
    """Print a warning if pings beat the light time of the path that a profile was fitted to."""
    if profile is not None and profile.too_fast_share:
        print_warning(
            f"{name} is fitted to a wrong path: pings beat its light time in "
            f"{profile.too_fast_share:.0%} of the slots, so the profile's delays include that "
            "error and do not apply elsewhere. Correct the places, gateways or shells and fit again"
        )


def site_ranges(
    profile: AccessProfile | None, predicted_ms: Mapping[str, float]
) -> dict[str, tuple[float, float]]:
    """Return the range between sites of each predicted percentile for which a profile has one."""
    ranges = {name: profile.range_of(name, predicted_ms[name]) for name in RANGED if profile}
    return {name: ends for name, ends in ranges.items() if ends[1] > 0}


def format_ranges(ranges: Mapping[str, Sequence[float]]) -> str:
    """Describe the result of `site_ranges`."""
    spans = ", ".join(f"{name} {low:.0f} to {high:.0f} ms" for name, (low, high) in ranges.items())
    unknown = "unknown for this profile; `meshsim crossvalidate --save` measures it"
    return f"{spans}, at 8 of 10 sites" if ranges else unknown


def _digests(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the path and SHA-256 of each existing file that the command-line words name."""
    for word in words:
        name = word.rpartition("=")[2]
        path = Path(split_function_name(name)[0] if is_function_name(name) else name)
        try:
            if path.is_file():
                with path.open("rb") as file:
                    yield str(path), hashlib.file_digest(file, "sha256").hexdigest()
        except OSError:  # the word is too long to be a file name
            continue


def format_value(value: float | None, unit: str = "", digits: int = 1) -> str:
    """Format a number with its unit, or return "-" if it is None or NaN (not measured)."""
    return "-" if value is None or value != value else f"{value:,.{digits}f} {unit}".rstrip()


def format_gbps(gbps: float) -> str:
    """Format a rate given in Gb/s, using a smaller unit if it is below 1 Gb/s."""
    units = ((1.0, "Gb/s"), (1e-3, "Mb/s"), (1e-6, "kb/s"), (1e-9, "b/s"))
    size, unit = next((each for each in units if not 0 < gbps < each[0]), units[-1])
    return format_value(gbps / size, unit)
