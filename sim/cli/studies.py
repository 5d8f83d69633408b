"""What the commands of studies share: their options, and how findings are kept and shown."""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import typer

from meshd.adapters.terminal import print_json, print_status, working
from meshd.intake.functions import is_function_name, split_function_name
from meshd.intake.places import split_places
from meshd.sky import format_time
from protocols.errors import InputError, MeshError
from sim.cli.output import refuse
from sim.report.study_folder import Findings, StudyRecord, folder_for, study_versions, write_study

if TYPE_CHECKING:
    from sim.research.study import Study

Start: TypeAlias = Annotated[
    str | None,
    typer.Option(
        "--at", help="The start [2026-01-01T12:00Z; of a catalogue, its newest elements]."
    ),
]
Length: TypeAlias = Annotated[str, typer.Option("--for", help="How long: 200s, 1h...")]
RainRules: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--rain",
        help="Rain on ground links: mm/h or a zone (42, K), a station's (London=25), or a "
        "setting (percent=0.1); repeatable.",
    ),
]
Gateways: TypeAlias = Annotated[
    list[str] | None,
    typer.Option("--stations", help="Gateways: cities, NAME=LAT,LON or a CSV file; repeatable."),
]
Out: TypeAlias = Annotated[
    Path | None, typer.Option("--out", help="Folder for tables and figures [a new one in runs/].")
]
NoOut: TypeAlias = Annotated[bool, typer.Option("--no-out", help="Write no folder.")]

_NOT_REPEATED = ("out", "no_out", "json")


class StudyCommand:
    """One call of a command: opens the sky of its options, and delivers its findings."""

    def __init__(self, context: typer.Context, folder: Path | None) -> None:
        self._context = context
        self._folder = folder
        self._options = {k: v for k, v in context.params.items() if k not in _NOT_REPEATED}

    def open(self, places: Sequence[str], duration: str, start: int | None = None) -> Study:
        """The sky with these places first, then those of --stations. `start` replaces --at."""
        if start is not None:
            self._options["at"] = format_time(start)
        study = open_options(self._options, places, duration)
        if study.has_orbits:  # the times of a plan may count from when it is read
            self._options["at"] = format_time(study.start)
        return study

    def deliver(self, findings: Findings, show: Callable[[dict[str, Any]], None]) -> None:
        """Print the summary, for people by `show`, and write the folder."""
        json = self._context.params["json"]
        if not json:
            show(findings.summary)
        if self._folder is not None:
            with working("writing tables and figures"):
                write_study(self._folder, self._record(findings), findings)
            print_status(f"results: {self._folder}")
        if json:
            print_json({**findings.summary, "folder": self._folder and str(self._folder)})

    def _record(self, findings: Findings) -> StudyRecord:
        name = str(self._context.info_name)
        words = list(self._words())
        options = {k: str(v) if isinstance(v, Path) else v for k, v in self._options.items()}
        command = shlex.join(["meshsim", name, *words])
        inputs = dict(_digests(words))
        return StudyRecord(name, command, options, inputs, findings.summary, study_versions())

    def _words(self) -> Iterator[str]:
        """The arguments, and the options that differ from their defaults."""
        for parameter in self._context.command.params:
            value = self._options.get(str(parameter.name))
            if value is None or value == parameter.default:
                continue
            flag = [word for word in parameter.opts[:1] if word.startswith("-")]
            for each in value if isinstance(value, list | tuple) else [value]:
                yield from flag if each is True else (*flag, str(each))


@contextmanager
def studying(context: typer.Context) -> Iterator[StudyCommand]:
    """Ends the command with one line for an error. A folder in use is refused before the work."""
    out = context.params["out"]
    no_out = context.params.get("no_out")
    try:
        if out and no_out:
            raise InputError("bad-options", "give --out or --no-out, not both")
        folder = None if no_out else folder_for(str(context.info_name), out and Path(out))
        yield StudyCommand(context, folder)
    except MeshError as error:
        refuse(error)


def open_options(options: dict[str, Any], places: Sequence[str], duration: str) -> Study:
    """The study of the options that name a sky. Raises what `open_study` raises."""
    from meshd.offline import OfflineSource
    from sim.research.study import open_study

    if "plan" not in options and bool(options["constellation"]) == bool(options["catalog"]):
        raise InputError("usage", "give one of --constellation and --catalog")
    names = ("constellation", "catalog", "plan", "link")
    source = OfflineSource(**{name: options.get(name) or None for name in names})
    stations = split_places(options.get("stations"))
    return open_study(source, (*places, *stations), options["at"], duration)


def _digests(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    for word in words:
        name = word.rpartition("=")[2]
        path = Path(split_function_name(name)[0] if is_function_name(name) else name)
        try:
            if path.is_file():
                with path.open("rb") as file:
                    yield str(path), hashlib.file_digest(file, "sha256").hexdigest()
        except OSError:  # a word too long for the name of a file
            continue


def format_value(value: float | None, unit: str = "", digits: int = 1) -> str:
    """A figure for people; a dash for one that was not measured."""
    return "-" if value is None or value != value else f"{value:,.{digits}f} {unit}".rstrip()


def format_gbps(gbps: float) -> str:
    """A rate for people, in a smaller unit where it is below 1 Gb/s."""
    units = ((1.0, "Gb/s"), (1e-3, "Mb/s"), (1e-6, "kb/s"))
    size, unit = next((each for each in units if not 0 < gbps < each[0]), units[-1])
    return format_value(gbps / size, unit)
