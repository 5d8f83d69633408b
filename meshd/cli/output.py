"""Code that all commands share: common options, exit codes, tables, file output and units."""

import codecs
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Annotated, Any, TypeAlias

import click

from meshd.base.escaping import for_terminal
from meshd.base.options import Option
from meshd.base.units import parse_number_or_seconds
from meshd.host.adapters.disk_space import free_bytes
from meshd.host.adapters.output_file import is_stream
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_status
from protocols.errors import InputError, MeshError, NotFound

# --- options --------------------------------------------------------------------------------------

Home: TypeAlias = Annotated[
    Path | None,
    Option(
        "--home",
        help="Home folder of the daemon, which holds its key, settings and data. Default: "
        "$MESHD_HOME, or ~/.local/share/meshd.",
    ),
]
Json: TypeAlias = Annotated[bool, Option("--json", help="Print the result as JSON on stdout.")]

Constellation: TypeAlias = Annotated[
    str | None,
    Option(
        "--constellation",
        help="Constellation to compute with, without a daemon: a preset from `meshd "
        "constellations`, or a code such as D:550:53:1584/72/1.",
    ),
]
Catalog: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--catalog",
        help="File or folder of orbits to compute with, without a daemon: TLE, OMM, OEM or "
        "operators' ephemerides. Can be repeated.",
    ),
]
BookingFiles: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--bookings",
        help="File of booked passes to compute with, without a daemon, as for `meshd up`. Its "
        "stations must be named too. Can be repeated.",
    ),
]
PlanFile: TypeAlias = Annotated[
    str | None,
    Option(
        "--plan",
        help="Contact plan in the format of NASA's ION or HDTN to compute with instead of "
        "orbits, without a daemon.",
    ),
]
Stations: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--stations",
        help="Ground stations: comma-separated city names, a point as NAME=LAT,LON,METRES, or a "
        "CSV or GeoJSON file. Can be repeated.",
    ),
]
LinkRules: TypeAlias = Annotated[
    list[str] | None,
    Option(
        "--link",
        help="Override one link rule of the given constellation or catalogue, as KEY=VALUE, such "
        "as isl=fitted. Can be repeated.",
    ),
]
Isl: TypeAlias = Annotated[
    str | None,
    Option(
        "--isl",
        help="Policy that chooses the inter-satellite links: plus-grid, fitted, nearest, lattice, "
        "none, or your own as FILE.py:FUNCTION. Default: depends on the constellation.",
    ),
]
Terminals: TypeAlias = Annotated[
    int | None,
    Option("--terminals", help="Number of laser terminals on each satellite. Default: 4."),
]
Ground: TypeAlias = Annotated[
    str | None,
    Option(
        "--ground",
        help="Satellites that a ground station links to: all (every one in view), highest (by "
        "elevation), longest (by time in view) or fair (each in turn). A lattice takes all or "
        "relays. Default: all.",
    ),
]
Antennas: TypeAlias = Annotated[
    int | None,
    Option(
        "--antennas",
        help="Number of satellites that a ground station links to at once with --ground highest, "
        "longest or fair. Default: 1.",
    ),
]
Start: TypeAlias = Annotated[
    str | None,
    Option(
        "--at",
        help="Start time, as 2026-06-28T12:00:00Z or relative to now, as +20m. In an imported "
        "plan, +20m counts as the plan's own times do. Default: now.",
    ),
]


def seconds_between(least: float, most: float) -> Callable[[str], float]:
    """Return the parser of an option that takes a duration such as 500ms, or bare seconds."""

    def parse(text: str) -> float:
        seconds = parse_number_or_seconds(text)
        if not least <= seconds <= most:
            raise click.BadParameter(f"{text} is not between {least:g} and {most:g} seconds")
        return seconds

    return parse


def split_names(text: str | None) -> list[str]:
    """Split a comma-separated list into names, dropping surrounding spaces and empty entries."""
    return [name.strip() for name in (text or "").split(",") if name.strip()]


# --- errors ---------------------------------------------------------------------------------------

OK = 0
"""Exit code for success."""

FAILED = 1
"""Exit code for a failure that has no more specific code."""

USAGE = 2
"""Exit code for an invalid option, argument or input file."""

NO_DAEMON = 3
"""Exit code when no daemon is running."""

NOT_FOUND = 4
"""Exit code when a node, job or other named object does not exist."""

NO_ROUTE = 5
"""Exit code when there is no route to a node, or no node that can run a job."""

JOB_FAILED = 6
"""Exit code when a job failed or was cancelled."""

TIMED_OUT = 7
"""Exit code for a timeout."""

NEEDS_ATTENTION = 8
"""Exit code when a mesh differs from a project in a way that only a person can resolve."""

INTERRUPTED = 130
"""Exit code after Ctrl-C, by the shell convention of 128 plus the signal number."""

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
"""Exit codes for the error codes that have a specific one."""


def exit_code(error: MeshError) -> int:
    """Return the process exit code for an error, based on its error code or else its class."""
    if error.code in _EXIT_OF_CODE:
        return _EXIT_OF_CODE[error.code]
    if isinstance(error, NotFound):
        return NOT_FOUND
    return USAGE if isinstance(error, InputError) else FAILED


def print_error(error: MeshError, json: bool, *, by_line: bool = False) -> int:
    """Print an error on stderr and return its exit code.

    With `json`, the error is also printed on stdout as a JSON object. The message takes one line,
    except that an invalid file, or any error with `by_line`, gets one line for each mistake. A
    failed job keeps the lines of its program's error.
    """
    text = f"meshd: {error.message} [{error.code}]"
    if error.code == "job-failed":
        print_status(*text.expandtabs().splitlines())
    else:
        by_line = by_line or error.code in ("bad-job-file", "bad-project", "bad-scenario")
        lines = text.split("\n") if by_line else [text]
        print_status(*(" ".join(line.split()) for line in lines))
    if json:
        print_json({"error": {"code": error.code, "message": error.message}})
    return exit_code(error)


# --- status and data ------------------------------------------------------------------------------


TABLE_COLUMNS = 100
"""Width, in characters, above which a table drops its empty and optional columns."""

DESCRIPTION_COLUMNS_MIN = 20
"""Minimum width, in characters, to which a description is wrapped in a very narrow terminal."""

NO_OPERATOR_WARNING = (
    "this node has no operator, so it links only to the nodes on its allow list; meshd doctor says "
    "how to give the mesh one"
)
"""Warning that `meshd up` prints for a home that was open in an earlier release."""


def print_result(answer: Any, text: str, json: bool) -> None:
    """Print a command's result on stdout: `answer` if `json` is set, or else a line of text."""
    if json:
        print_json(answer)
    else:
        print_line(text)


def print_outcome(answer: Any, text: str, json: bool) -> None:
    """Report what a command did: `answer` on stdout if `json` is set, or else `text` on stderr."""
    if json:
        print_json(answer)
    else:
        print_status(text)


def print_table(
    head: Sequence[str], rows: Sequence[Sequence[object]], empty: str, spare: Sequence[str] = ()
) -> None:
    """Print a table on stdout, or the message `empty` on stderr if there are no rows.

    Args:
        head: The column headings.
        rows: The cells of each row. None is shown as "-".
        empty: The message to print in place of a table without rows.
        spare: Headings of optional columns, which are dropped in this order if the table is too
            wide.
    """
    if not rows:
        print_status(empty)
        return
    print_line(*table_lines(head, rows, spare))


Columns: TypeAlias = Mapping[str, str | Callable[[Any], object]]
"""The columns of a table by heading: each a key of the records, or a function of one record."""


def tabulate(records: Iterable[Any], columns: Columns) -> tuple[list[str], list[list[object]]]:
    """Return the headings and the rows of a table that has one row for each record."""
    getters = [itemgetter(each) if isinstance(each, str) else each for each in columns.values()]
    return list(columns), [[get(record) for get in getters] for record in records]


def user_column(rows: Iterable[dict[str, Any]]) -> Columns:
    """Return the column with each row's user, or no column if all rows are the daemon owner's."""
    if not any(row.get("user") for row in rows):
        return {}
    return {"USER": lambda row: row.get("user_name") or row.get("user")}


def print_records(
    records: Iterable[Any],
    columns: Columns,
    empty: str,
    spare: Sequence[str] = (),
    *,
    json: bool = False,
) -> None:
    """Print a table of records as `print_table` does, or with `json` the whole records as JSON."""
    if json:
        print_json(records)
    else:
        print_table(*tabulate(records, columns), empty, spare)


def print_own_work(records: list[Any], columns: Columns, scope: str, *, json: bool = False) -> None:
    """Print a listing that does not cover the whole mesh, and say so.

    Args:
        scope: What it covers, such as "services that this daemon has started".
    """
    print_records(records, columns, f"there are no {scope}; other daemons may have some", json=json)
    if records and not json:
        print_status(f"these are only the {scope}")


def program_fields(record: Mapping[str, Any]) -> list[tuple[str, object]]:
    """Return the fields with which `show` names the program of lasting work, as far as known."""
    fields = {"program": "program", "program hash": "program_hash", "project": "project"}
    return [(label, record[key]) for label, key in fields.items() if record.get(key)]


def table_lines(
    head: Sequence[str], rows: Sequence[Sequence[object]], spare: Sequence[str] = ()
) -> list[str]:
    """Format a table as lines of aligned columns, starting with the headings.

    A table wider than `TABLE_COLUMNS` first drops its empty columns, and then the optional columns
    named in `spare`, one at a time until it fits. `--json` always has all the data.
    """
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
    """Format a table cell, shortening a node id to the 8-character suffix that commands accept."""
    text = _text(value)
    return text[-8:] if re.fullmatch(r"12D3KooW\w{44}", text) else text


def print_fields(pairs: Sequence[tuple[str, object]]) -> None:
    """Print name and value pairs on stdout, one per line, with the values aligned."""
    width = max(len(name) for name, _ in pairs)
    for name, value in pairs:
        print_line(f"{name.ljust(width)}  {_text(value)}")


def print_definitions(pairs: Sequence[tuple[str, str]]) -> None:
    """Print names with their descriptions on stdout, wrapping each description in its column.

    Lines are at most `TABLE_COLUMNS` wide, or as wide as the terminal if that is narrower.
    """
    columns = min(TABLE_COLUMNS, shutil.get_terminal_size((TABLE_COLUMNS, 0)).columns)
    indent = max(len(name) for name, _ in pairs) + 2
    width = max(DESCRIPTION_COLUMNS_MIN, columns - indent)
    for name, description in pairs:
        first, *rest = textwrap.wrap(description, width, break_on_hyphens=False) or [""]
        print_line(name.ljust(indent) + first, *(" " * indent + line for line in rest))


def _text(value: object) -> str:
    return "-" if value is None else for_terminal(str(value))


def print_chunks(chunks: Iterable[bytes]) -> None:
    """Stream bytes to stdout. On a terminal, a character that spans two chunks stays whole."""
    if sys.stdout.isatty():
        chunks = map(str.encode, codecs.iterdecode(chunks, "utf-8", "backslashreplace"))
    for chunk in chunks:
        print_bytes(chunk)


def check_room(path: Path, size: int) -> None:
    """Check that the disk has room for a file of `size` bytes at `path`.

    Raises:
        MeshError: "disk-full" if there is not enough free space.
    """
    path = path.expanduser()
    folder = Path(os.path.realpath(path)).parent
    if not is_stream(path) and (free := free_bytes(folder)) < size:
        message = f"{path} needs {format_bytes(size)}, and its disk has {format_bytes(free)} free"
        raise MeshError("disk-full", message)


# --- units ----------------------------------------------------------------------------------------


def format_count(number: int, noun: str) -> str:
    """Format a number with a noun in the singular or plural, as in "1 shard" or "3 shards"."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def format_state(node: Mapping[str, Any]) -> str:
    """Format the state of a node from `/v1/nodes`, as in "alive", "drained" or "drained, dark"."""
    if not node.get("drained"):
        return str(node["state"])
    return "drained" if node["state"] == "alive" else f"drained, {node['state']}"


def format_ms(value: float | None, decimals: int = 3) -> str:
    """Format a delay in a unit that fits it, as in "4.217 ms", "1.017 s" or "5 h 24 min".

    Args:
        value: The delay in milliseconds, or None if it is unknown.
        decimals: The number of decimals of a delay below one second.
    """
    if value is None:
        return "-"
    if round(value, decimals) < 1_000:
        return f"{value:.{decimals}f} ms"
    seconds = value / 1_000
    return f"{seconds:.3f} s" if seconds < 10 else format_duration(seconds)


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
