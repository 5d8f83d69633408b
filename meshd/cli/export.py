"""The `meshd export` command, which writes contact plans and routes for other tools."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshd.base.intake.places import split_places
from meshd.cli.output import (
    Catalog,
    Constellation,
    Json,
    LinkRules,
    PlanFile,
    Start,
    Stations,
    format_bytes,
    print_fields,
    write_file,
)
from meshd.host.adapters.terminal import print_bytes, print_json, working
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.host.offline import OfflineContext
    from meshd.orbits.contacts import ContactPlan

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
    str, typer.Option("--for", help="Length of the period to export, such as 200s or 1h.")
]
Step = Annotated[
    str,
    typer.Option(
        "--step",
        help="Interval between forwarding states, such as 100ms. Only for the hypatia format.",
    ),
]
Output = Annotated[
    str,
    typer.Option(
        "--out",
        "-o",
        help="File to write, or - for stdout. The hypatia format needs a new or empty folder.",
    ),
]


def export(
    format_: Annotated[str, typer.Argument(metavar="FORMAT", help=FORMAT_HELP)],
    start: Start = None,
    duration: Span = "10m",
    step: Step = "100ms",
    stations: Stations = None,
    output: Output = "-",
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    link: LinkRules = None,
    json: Json = False,
) -> None:
    """Export a contact plan or its routes for another tool.

    No daemon is needed. With --stations, only those ground stations are exported, even if the
    constellation comes with its own.

    Example: meshd export ion --constellation iridium --stations London,Sydney -o plan.ionrc

    Example: meshd export hypatia --constellation starlink-1 --stations London,Tokyo --for 200s -o x
    """
    if format_ not in FORMATS:
        known = ", ".join(FORMATS)
        raise InputError("bad-format", f"there is no format {format_!r}; use one of {known}")
    from meshd.host.offline import OfflineSource
    from meshd.queries.answer import links_span

    context = OfflineSource(constellation, catalog, plan, link).open(split_places(stations))
    context = context.with_named_stations()
    begin = context.at(start)
    length = links_span(duration)
    about = context.report_source(begin, length)
    contacts = context.plan(begin, context.end_of(begin, length))
    with working(f"writing {format_}"):
        if format_ == "hypatia":
            written = _write_folder(contacts, context, step, output)
        else:
            written = _write_file(_lines(format_, contacts, context), output)
    if output == "-":
        return
    if json:
        head = {"format": format_, "output": output, "contacts": contacts.n_contacts}
        print_json({**head, **written, **about})
    else:
        size = format_bytes(written.pop("bytes"))
        print_fields([("written", output), *written.items(), ("size", size)])


def _lines(format_: str, plan: ContactPlan, context: OfflineContext) -> Iterable[str]:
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
    return {"ion": write_ion, "hdtn": write_hdtn, "gexf": write_gexf}[format_](plan)


def _write_file(lines: Iterable[str], output: str) -> dict[str, Any]:
    """Write lines to a file and return its size as {"bytes": n}, or to stdout for "-"."""
    if output == "-":
        rest = iter(lines)
        while batch := "".join(f"{line}\n" for line in islice(rest, LINES_PER_WRITE)):
            print_bytes(batch.encode())
        return {}
    try:
        length = write_file(Path(output), (f"{line}\n".encode() for line in lines))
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
