"""The `meshd export` command, which writes contact plans and routes for other tools."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.intake.places import split_places
from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout
from meshd.cli.output import (
    BookingFiles,
    Catalog,
    Constellation,
    Json,
    LinkRules,
    PlanFile,
    Start,
    Stations,
    format_bytes,
    print_fields,
)
from meshd.host.adapters.output_file import file_path, write_file
from meshd.host.adapters.terminal import print_bytes, print_json, print_warning, working
from protocols.errors import InputError, MeshError
from protocols.types import SECOND, Instant

if TYPE_CHECKING:
    from meshd.host.offline import OfflineContext
    from meshd.orbits.contacts import ContactPlan
    from meshd.queries.interchange.exported import Warn

LINES_PER_WRITE = 1_000
"""Number of lines that are batched into one write to stdout."""

FORMATS = {
    "ion": "a contact plan for NASA's ION",
    "hdtn": "a contact plan for NASA's HDTN",
    "hypatia": "a folder of forwarding states for Hypatia's ns-3 module",
    "czml": "moving satellites and links for Cesium",
    "graphml": "a weighted graph of the links at the start time",
    "gexf": "a graph of the links over time for Gephi",
}
"""Supported export formats, each with its description for `--help`."""

FORMAT_HELP = f"Output format: {', '.join(f'{name} ({text})' for name, text in FORMATS.items())}."
"""Help text of the FORMAT argument of `meshd export`."""

Span = Annotated[
    str | None,
    Option(
        "--for",
        help="Length of the period to export, such as 200s or 1h. Default: 10m, or all of a "
        "--plan.",
    ),
]
Step = Annotated[
    str | None,
    Option(
        "--step",
        help="Interval between forwarding states. Only for the hypatia format. Default: 100ms.",
    ),
]
Output = Annotated[
    str,
    Option(
        "--out",
        "-o",
        help="File to write, or - for stdout. The hypatia format needs a new or empty folder.",
    ),
]


def export(
    command: click.Context,
    format_: Annotated[str, Argument(metavar="FORMAT", help=FORMAT_HELP)],
    start: Start = None,
    duration: Span = None,
    step: Step = None,
    stations: Stations = None,
    output: Output = "-",
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    bookings: BookingFiles = None,
    link: LinkRules = None,
    json: Json = False,
) -> None:
    """Export a contact plan or its routes for another tool.

    No daemon is needed. With --stations, only those ground stations are exported, even if the
    constellation comes with its own. A --plan keeps its node numbers and its times.

    Example: meshd export ion --constellation iridium --stations London,Sydney -o plan.ionrc

    Example: meshd export hypatia --constellation starlink-1 --stations London,Tokyo --for 200s -o x
    """
    from meshd.host.offline import OfflineSource

    unused = _check_options(command.params)
    output = "-" if not json and is_stdout(output) else output
    source = OfflineSource(constellation, catalog, plan, link, bookings)
    context = source.open(split_places(stations)).with_named_stations()
    begin, end = _period(format_, context, start, duration)
    about = context.report_source(begin, end - begin)
    contacts = _contacts(context, begin, end)
    warnings: list[str] = []
    with working(f"writing {format_}"):
        if format_ == "hypatia":
            written = _write_folder(contacts, context, step or "100ms", output)
        else:
            written = _write_file(_lines(format_, contacts, context, warnings.append), output)
    for line in warnings:
        print_warning(line)
    if output == "-":
        return
    if json:
        head = {"format": format_, "output": output, "contacts": contacts.n_contacts}
        about["warnings"] += [*unused, *context.laser_warnings, *warnings]
        print_json({**head, **written, **about})
    else:
        size = format_bytes(written.pop("bytes"))
        print_fields([("written", output), *written.items(), ("size", size)])


def _check_options(options: dict[str, Any]) -> list[str]:
    """Check the format, and print and return a warning for each option that has no effect.

    Raises:
        InputError: "bad-format" for an unknown format, or "usage" for such an option with --plan.
    """
    if (format_ := options["format_"]) not in FORMATS:
        known = ", ".join(FORMATS)
        raise InputError("bad-format", f"there is no format {format_!r}; use one of {known}")
    unused = list(_unused_options(options))
    if options["plan"] and unused:
        raise InputError("usage", f"{unused[0]}: omit it")
    for line in unused:
        print_warning(line)
    return unused


def _unused_options(options: dict[str, Any]) -> Iterator[str]:
    """Yield a sentence for each given option that cannot take effect on this format and source."""
    format_ = options["format_"]
    if options["plan"] and options["stations"]:
        yield "--stations changes nothing, because a --plan does not tell stations from satellites"
    if options["plan"] and options["link"]:
        yield "--link changes nothing, because a --plan has fixed contacts"
    elif any(rule.partition("=")[0].strip() == "routing" for rule in options["link"] or ()):
        yield "--link routing changes nothing, because no format holds a routing rule"
    if options["step"] and format_ != "hypatia":
        yield "--step changes nothing, because only the hypatia format has steps"
    if options["duration"] and format_ == "graphml":
        yield "--for changes nothing, because graphml holds the links of one instant"
    if options["json"] and options["output"] == "-" and format_ != "hypatia":
        yield "--json changes nothing without -o FILE, because the export itself goes to stdout"


def _period(
    format_: str, context: OfflineContext, start: str | None, duration: str | None
) -> tuple[Instant, Instant]:
    """Parse --at and --for. In an imported plan they count from its zero, as its contacts do."""
    from meshd.queries.answer import links_span

    if context.imported is None:
        begin = context.at(start)
        return begin, begin + links_span(duration or "10m")
    zero = context.imported.notation.zero
    default = context.now if format_ == "graphml" else zero
    begin = context.at(start) if start else default
    end = context.end_of(begin, links_span(duration)) if duration else context.imported.plan.end
    return begin, end


def _contacts(context: OfflineContext, begin: Instant, end: Instant) -> ContactPlan:
    """Return the contacts of a period, or raise InputError if an imported plan has none in it."""
    from meshd.orbits.sky import format_time
    from meshd.queries.interchange.exported import plan_during

    plan = context.plan(begin, end)
    if context.imported is None:
        return plan
    part = plan_during(plan, begin, end)
    if not part.n_contacts:
        period = f"from {format_time(begin)} to {format_time(end)}"
        raise InputError("bad-window", f"the plan has no contacts {period}: change --at or --for")
    return part


def _lines(format_: str, plan: ContactPlan, context: OfflineContext, warn: Warn) -> Iterable[str]:
    from meshd.queries.interchange.czml import write_czml
    from meshd.queries.interchange.graph_files import write_gexf, write_graphml
    from meshd.queries.interchange.hdtn import write_hdtn
    from meshd.queries.interchange.ion import write_ion

    if format_ == "czml":
        if context.loaded is None:
            raise InputError("usage", "CZML needs orbits: give --constellation or --catalog")
        return write_czml(plan, context.loaded.sky)
    if format_ == "graphml":
        return write_graphml(plan, plan.start)
    if format_ == "gexf":
        return write_gexf(plan)
    notation = context.imported.notation if context.imported else None
    if notation and plan.start < notation.zero:  # Times count from an earlier --at.
        notation = notation._replace(zero=plan.start // SECOND * SECOND, times="dated")
    return (write_ion if format_ == "ion" else write_hdtn)(plan, notation, warn)


def _write_file(lines: Iterable[str], output: str) -> dict[str, Any]:
    """Write lines to a file and return its size as {"bytes": n}, or to stdout for "-"."""
    if output == "-":
        rest = iter(lines)
        while batch := "".join(f"{line}\n" for line in islice(rest, LINES_PER_WRITE)):
            print_bytes(batch.encode())
        return {}
    try:
        length = write_file(file_path(output), (f"{line}\n".encode() for line in lines))
    except MeshError as error:
        if error.code == "unwritable-file":
            raise InputError("bad-output", error.message) from None
        raise
    return {"bytes": length}


def _write_folder(
    plan: ContactPlan, context: OfflineContext, step: str, output: str
) -> dict[str, Any]:
    """Write Hypatia's files to a new or empty folder, and return their count and total size."""
    from meshd.orbits.sky import parse_duration
    from meshd.queries.interchange.hypatia import write_folder

    if output == "-" or context.loaded is None or context.policy is None:
        raise InputError(
            "usage", "the hypatia format needs -o FOLDER, and --constellation or --catalog"
        )
    folder = Path(output).expanduser()
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise InputError("bad-output", f"{output} exists and is not empty: name a new folder")
    written = write_folder(plan, context.loaded.sky, context.policy, parse_duration(step))
    files = size = 0
    try:
        for name, text in written:
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            files += 1
            size += len(text)
    except OSError as error:
        raise InputError("bad-output", f"cannot write {output}: {error.strerror}") from None
    return {"files": files, "bytes": size}
