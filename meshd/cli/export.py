"""`meshd export`: a contact plan and its routes in the formats of other programs."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshd.adapters.terminal import print_bytes, print_json, working
from meshd.cli.output import (
    Catalog,
    Constellation,
    Json,
    LinkRules,
    PlanFile,
    Stations,
    format_bytes,
    print_fields,
    write_file,
)
from meshd.intake.places import split_places
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from meshd.contacts import ContactPlan
    from meshd.offline import OfflineContext

LINES_A_WRITE = 1_000

FORMATS = {
    "ion": "contact and range lines of NASA's ION",
    "hypatia": "Hypatia's folder with forwarding states, for its ns-3 module",
    "czml": "moving satellites and links, for Cesium",
    "graphml": "the links of the first instant, as a weighted graph",
    "gexf": "the links and when each is up, for Gephi",
}


def export(
    format_: Annotated[
        str,
        typer.Argument(metavar="FORMAT", help="; ".join(f"{k}: {v}" for k, v in FORMATS.items())),
    ],
    start: Annotated[str | None, typer.Option("--from", help="TIME or +20m [now].")] = None,
    duration: Annotated[str, typer.Option("--for", help="How long, as 200s, 1h.")] = "10m",
    step: Annotated[str, typer.Option("--step", help="hypatia: time between states.")] = "100ms",
    stations: Stations = None,
    output: Annotated[
        str, typer.Option("-o", "--output", help="A file [stdout]; for hypatia a folder.")
    ] = "-",
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    link: LinkRules = None,
    json: Json = False,
) -> None:
    """Write a contact plan or its routes for another program.

    With --stations it has these alone, also of a sky that comes with others.

    Example: meshd export ion --constellation iridium --stations London,Sydney -o plan.ionrc

    Example: meshd export hypatia --constellation starlink-1 --stations London,Tokyo --for 200s -o x
    """
    if format_ not in FORMATS:
        known = ", ".join(FORMATS)
        raise InputError("bad-format", f"there is no format {format_!r}; use one of {known}")
    from meshd.offline import OfflineSource
    from meshd.routing.answer import links_span

    context = OfflineSource(constellation, catalog, plan, link).open(split_places(stations))
    context = context.with_named_stations()
    begin, length = context.at(start), links_span(duration)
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
    from meshd.interchange.czml import write_czml
    from meshd.interchange.graph_files import write_gexf, write_graphml
    from meshd.interchange.ion import write_ion

    if format_ == "czml":
        if context.loaded is None:
            raise InputError("usage", "CZML needs orbits: give --constellation or --catalog")
        return write_czml(plan, context.loaded.sky)
    if format_ == "graphml":
        return write_graphml(plan, plan.start)
    return write_ion(plan) if format_ == "ion" else write_gexf(plan)


def _write_file(lines: Iterable[str], output: str) -> dict[str, Any]:
    if output == "-":
        rest = iter(lines)
        while batch := "".join(f"{line}\n" for line in islice(rest, LINES_A_WRITE)):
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
    from meshd.interchange.hypatia import write_folder
    from meshd.sky import parse_duration

    if output == "-" or context.loaded is None or context.policy is None:
        raise InputError(
            "usage", "hypatia needs a folder, -o FOLDER, and orbits: --constellation or --catalog"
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
            files, size = files + 1, size + len(text)
    except OSError as error:
        raise InputError("bad-output", f"cannot write {output}: {error.strerror}") from None
    return {"files": files, "bytes": size}
