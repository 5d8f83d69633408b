"""What the commands share: options, errors and exit codes, tables, files and units."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated, TypeAlias

import typer

from meshd.adapters.atomic_file import replacing_file, unwritable_error
from meshd.adapters.disk_space import free_bytes
from meshd.adapters.terminal import print_json, print_line, print_status
from meshd.escaping import for_terminal
from protocols.errors import InputError, MeshError, NotFound

# --- options --------------------------------------------------------------------------------------

Home: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--home", help="The daemon's folder [env MESHD_HOME; default ~/.local/share/meshd]."
    ),
]
Json: TypeAlias = Annotated[bool, typer.Option("--json", help="Print data as JSON on stdout.")]

Constellation: TypeAlias = Annotated[
    str | None,
    typer.Option("--constellation", help="Offline: a preset (meshd constellations) or a code."),
]
Catalog: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--catalog",
        help="Offline: a file or folder of TLE, OMM, OEM or operators' ephemerides; repeatable.",
    ),
]
PlanFile: TypeAlias = Annotated[
    str | None, typer.Option("--plan", help="Offline: a contact plan of ION; it needs no orbits.")
]
Stations: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--stations", help="Ground stations: cities, NAME=LAT,LON,METRES or a CSV file; repeatable."
    ),
]
LinkRules: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(
        "--link",
        help="Offline: a link rule that replaces the default, as isl=fitted; repeatable.",
    ),
]


def split_names(text: str | None) -> list[str]:
    """The names in `A,B,C`."""
    return [name.strip() for name in (text or "").split(",") if name.strip()]


# --- errors ---------------------------------------------------------------------------------------

OK, FAILED, USAGE, NO_DAEMON, NOT_FOUND, NO_ROUTE, JOB_FAILED, TIMED_OUT = range(8)
INTERRUPTED = 130

_EXIT_OF_CODE = {
    "no-daemon": NO_DAEMON,
    "no-route": NO_ROUTE,
    "no-candidates": NO_ROUTE,
    "no-contact-yet": NO_ROUTE,
    "expires-before-arrival": NO_ROUTE,
    "job-failed": JOB_FAILED,
    "time-out": TIMED_OUT,
    "dial-timeout": TIMED_OUT,
}


def exit_code(error: MeshError) -> int:
    """By the error's code, else by its class."""
    if error.code in _EXIT_OF_CODE:
        return _EXIT_OF_CODE[error.code]
    if isinstance(error, NotFound):
        return NOT_FOUND
    return USAGE if isinstance(error, InputError) else FAILED


def print_error(error: MeshError, json: bool) -> int:
    """Print an error on stderr, with `json` on stdout too; returns the exit code.

    It is one line, except for a job file: that has a line for each fault.
    """
    text = f"meshd: {error.message} [{error.code}]"
    lines = text.split("\n") if error.code == "bad-job-file" else [text]
    print_status(*(" ".join(line.split()) for line in lines))
    if json:
        print_json({"error": {"code": error.code, "message": error.message}})
    return exit_code(error)


# --- status and data ------------------------------------------------------------------------------


TABLE_COLUMNS = 100

OPEN_WARNING = (
    "OPEN MODE: no operator is configured, so this daemon trusts and links to any node. For "
    "experiments only; close the mesh with --trust operator.toml (meshd operator init makes one)"
)


def print_table(
    head: Sequence[str], rows: Sequence[Sequence[object]], empty: str, spare: Sequence[str] = ()
) -> None:
    """Rows in columns on stdout; without rows, `empty` on stderr."""
    if not rows:
        print_status(empty)
        return
    print_line(*table_lines(head, rows, spare))


def table_lines(
    head: Sequence[str], rows: Sequence[Sequence[object]], spare: Sequence[str] = ()
) -> list[str]:
    """A table that is too wide loses its empty columns, then `spare` ones. `--json` has all."""
    cells = [list(head), *([_cell(value) for value in row] for row in rows)]
    columns = [(column, max(map(len, column))) for column in zip(*cells, strict=True)]
    if sum(width + 2 for _, width in columns) - 2 > TABLE_COLUMNS:
        columns = [(column, width) for column, width in columns if set(column[1:]) != {"-"}]
    for title in spare:
        if sum(width + 2 for _, width in columns) - 2 > TABLE_COLUMNS:
            columns = [(column, width) for column, width in columns if column[0] != title]
    padded = ([cell.ljust(width) for cell in column] for column, width in columns)
    return ["  ".join(row).rstrip() for row in zip(*padded, strict=True)]


def _cell(value: object) -> str:
    """Of a node id the end, which every command takes for the whole."""
    text = _text(value)
    return text[-8:] if re.fullmatch(r"12D3KooW\w{44}", text) else text


def print_fields(pairs: Sequence[tuple[str, object]]) -> None:
    """Named values on stdout, one a line."""
    width = max(len(name) for name, _ in pairs)
    for name, value in pairs:
        print_line(f"{name.ljust(width)}  {_text(value)}")


def _text(value: object) -> str:
    return "-" if value is None else for_terminal(str(value))


def check_room(path: Path, size: int) -> None:
    """Raises MeshError "disk-full" unless a file of this size fits there."""
    path = path.expanduser()
    is_device = path.exists() and not path.is_file()
    if not is_device and (free := free_bytes(path.parent)) < size:
        message = f"{path} needs {format_bytes(size)}, and its disk has {format_bytes(free)} free"
        raise MeshError("disk-full", message)


def write_file(path: Path, chunks: Iterable[bytes]) -> int:
    """Write a file whole or not at all; returns its length. Raises MeshError "unwritable-file"."""
    path = path.expanduser().resolve()
    is_device = path.exists() and not path.is_file()  # a device is written to, never replaced
    try:
        with path.open("wb") if is_device else replacing_file(path) as file:
            return sum(file.write(chunk) for chunk in chunks)
    except OSError as error:
        raise unwritable_error(path, error) from None


# --- units ----------------------------------------------------------------------------------------


def format_count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def format_ms(value: float | None) -> str:
    return "-" if value is None else f"{value:.3f} ms"


def format_bytes(count: int | None) -> str:
    if count is None:
        return "-"
    amount = float(count)
    for unit in ("B", "kB", "MB"):
        if amount < 1000:
            return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"
        amount /= 1000
    return f"{amount:.1f} GB"


def format_duration(seconds: float) -> str:
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min"


def format_energy(joules: float | None) -> str:
    if joules is None:
        return "-"
    return f"{joules:,.0f} J" if joules >= 10 else f"{joules:.2g} J"
