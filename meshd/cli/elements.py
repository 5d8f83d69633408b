"""The command `meshd elements`, which changes the constellation of a running mesh."""

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any

from meshd.base.intake.places import split_places
from meshd.base.intake.text import Document, decode
from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.cli.output import Columns, Home, Json, print_fields, print_records, print_table
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_status, print_warning, working
from meshd.host.adapters.user_files import expand_station_files, read_members
from protocols.errors import InputError

REFUSED_SHOWN = 5
"""Maximum number of rejected entries for which `meshd elements` prints a warning."""

NAMES_SHOWN = 5
"""Maximum number of sites that one line of the summary names."""

CHECKING_S = 600.0
"""Additional time for which the command waits while the daemon checks a large version."""

ElementFiles = Annotated[
    list[str] | None,
    Argument(
        metavar="[FILE]...",
        help="Files of orbital elements (TLE, OMM) or, for a version, also of ephemerides. "
        "Without files or changes, list the versions and pending updates.",
    ),
]
EffectiveAt = Annotated[
    str | None,
    Option(
        "--at",
        help="Time at which the change takes effect, such as 2026-06-28T12:10:00Z. It must be a "
        "multiple of ten minutes. Default for a version: as soon as possible.",
    ),
]
Publish = Annotated[
    bool,
    Option("--publish", help="Publish a version of the sky, signed with this node's key."),
]
OperatorFolder = Annotated[
    Path | None,
    Option(
        "--operator",
        help="Publish a version of the sky, signed with the key in this operator folder.",
    ),
]
DryRun = Annotated[
    bool, Option("--dry-run", help="Show what the version would change, and publish nothing.")
]
Add = Annotated[bool, Option("--add", help="Add the satellites that the sky lacks.")]
Complete = Annotated[
    bool,
    Option(
        "--complete",
        help="The files list all of your satellites: add the new ones and retire the missing ones.",
    ),
]
Force = Annotated[
    bool,
    Option(
        "--force",
        help="Take orbits that are older than those in effect, and retire any number of "
        "satellites.",
    ),
]
NewStations = Annotated[
    list[str] | None,
    Option(
        "--stations",
        help="Ground stations to add or move: city names, a point as NAME=LAT,LON,METRES, or a "
        "CSV or GeoJSON file. Can be repeated.",
    ),
]
Closed = Annotated[
    list[str] | None,
    Option("--close", metavar="NAME", help="Ground station to remove. Can be repeated."),
]
Bookings = Annotated[
    list[str] | None,
    Option(
        "--bookings",
        metavar="FILE",
        help="Passes to book: a CSV file with station,satellite,start,end, an ION or HDTN "
        "plan, or AWS Ground Station's lists of contacts and satellites. Can be repeated.",
    ),
]
Cancelled = Annotated[
    list[str] | None,
    Option(
        "--cancel-bookings", metavar="FILE", help="Booked passes to cancel, in the same formats."
    ),
]
Released = Annotated[
    list[str] | None,
    Option(
        "--release",
        metavar="NAME",
        help="Ground station that loses its bookings and may use every pass again.",
    ),
]
Withdrawn = Annotated[
    int | None,
    Option("--withdraw", metavar="N", help="Number of your pending version to withdraw."),
]


def elements(
    files: ElementFiles = None,
    at: EffectiveAt = None,
    publish: Publish = False,
    operator: OperatorFolder = None,
    dry_run: DryRun = False,
    add: Add = False,
    complete: Complete = False,
    force: Force = False,
    stations: NewStations = None,
    close: Closed = None,
    bookings: Bookings = None,
    cancel_bookings: Cancelled = None,
    release: Released = None,
    withdraw: Withdrawn = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Change the orbits, satellites, stations or bookings of a running mesh.

    With --publish or --operator, the change becomes a signed version of the sky, to which every
    node switches at the time --at. Otherwise only this daemon takes the new elements, and you must
    load the same files with the same --at on every node. Changes survive a restart.

    Example: meshd elements today.tle --publish --at 2026-06-28T12:10:00Z

    Example: meshd elements today.tle --complete --stations Troll=-72.0,2.5 --dry-run
    """
    if files and not (at or publish or operator or dry_run):
        message = "give the time at which they take effect on all nodes: --at TIME, or --publish"
        raise InputError("usage", message)
    options = {
        "documents": _orbit_texts(files or []),
        "add": add,
        "complete": complete,
        "force": force,
        "stations": list(expand_station_files(split_places(stations))),
        "close": close,
        "bookings": _booking_texts(bookings or []),
        "cancel_bookings": _booking_texts(cancel_bookings or []),
        "release": release,
        "dry_run": dry_run,
    }
    request: dict[str, Any] = {name: value for name, value in options.items() if value}
    request |= {} if withdraw is None else {"withdraw": withdraw}
    _run(Client(home).patient(CHECKING_S), request, at, operator, publish=publish, json=json)


def _run(
    client: Client,
    request: dict[str, Any],
    at: str | None,
    operator: Path | None,
    *,
    publish: bool,
    json: bool,
) -> None:
    if not request:
        if at:
            raise InputError("usage", "--at needs files to load: meshd elements FILE --at TIME")
        answer = client.get("/v1/elements")
        return print_json(answer) if json else _print_listing(answer)
    request = request | ({"at": at} if at else {})
    with working("checking the change"):
        if operator is None:
            answer = client.post("/v1/elements", **request, publish=publish)
        else:
            from meshd.cli.sky_signing import publish_as  # imports NumPy (150 ms)

            answer = publish_as(operator.expanduser().absolute(), client, request)
    return print_json(answer) if json else _print_answer(answer, request)


def _orbit_texts(files: list[str]) -> dict[str, str]:
    """Read files of orbits, or folders of them, and return their text by file name."""
    if not files:
        return {}
    from meshd.host.adapters.sky_files import read_sky_documents  # imports NumPy (150 ms)

    documents = []
    for each in read_sky_documents([Path(name).expanduser() for name in files]):
        if not isinstance(each, Document):
            raise InputError(each.code, ": ".join(filter(None, (each.file, each.reason))))
        documents.append(each)
    if not documents:
        raise InputError("empty-catalog", f"there is no file to read in {', '.join(files)}")
    return _texts(documents)


def _booking_texts(files: list[str]) -> dict[str, str]:
    members = (each for name in files for each in read_members(Path(name).expanduser()))
    return _texts(decode(data, name) for name, data in members)


def _texts(documents: Iterable[Document]) -> dict[str, str]:
    return {each.file: each.text for each in documents}


def _print_answer(answer: dict[str, Any], request: dict[str, Any]) -> None:
    for item in answer["refused"][:REFUSED_SHOWN]:
        place = f"{item['file']} line {item['line']}" if item["line"] else ""
        print_warning(": ".join(filter(None, (place, item["name"], item["reason"]))))
    if answer["refused_count"] > REFUSED_SHOWN:
        print_warning(f"{answer['refused_count'] - REFUSED_SHOWN} more are refused; see --json")
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    fields: list[tuple[str, object]] = []
    if "documents" in request:
        counts = f"{answer['taken']} element sets, {answer['refused_count']} refused"
        fields.append(("accepted", counts))
    elif answer["refused_count"]:
        fields.append(("refused", answer["refused_count"]))
    if "effects" in answer:
        fields += _effect_fields(answer["effects"])
    if "version" in answer:
        fields.append(("withdrawn" if "withdraw" in request else "version", answer["version"]))
    fields.append(("effective at", answer["at"]))
    if "sky" in answer:
        fields.append(("new sky", answer["sky"]))
    print_fields(fields)
    if "dry_run" in request:
        print_status("this was a dry run: nothing is published")


def _effect_fields(effects: dict[str, Any]) -> list[tuple[str, object]]:
    """Return a line for each kind of change that a version makes."""
    links = effects["links"]
    moved = f"{links['kept']} stay, {links['lost'] + links['infeasible']} end, {links['new']} begin"
    fields = {
        "added": _names(effects["added"]),
        "changed": _names(effects["changed"]),
        "unchanged": len(effects["unchanged"]),
        "renamed": _names([f"{new} stays {old}" for old, new in effects["renamed"].items()]),
        "retired": _names(effects["retired"]),
        "booked passes": effects["booked"],
        "cancelled passes": effects["cancelled"],
        "booked only": _names(effects["restricted"]),
        "released": _names(effects["released"]),
        "laser links": moved if links["before"] or links["after"] else "",
    }
    return [(name, value) for name, value in fields.items() if value]


def _names(names: list[str]) -> str:
    return some_names(names, NAMES_SHOWN)


def _print_listing(answer: dict[str, Any]) -> None:
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    print_status(f"sky of {answer['at']}: {answer['sky']}")
    if answer.get("versions"):
        columns: Columns = {
            "VERSION": "number",
            "AUTHOR": "author",
            "EFFECTIVE AT": "at",
            "STATE": "state",
            "CHANGES": "summary",
        }
        print_records(answer["versions"], columns, "")
    rows = [(row["at"], row["satellites"], row["sky"][:12]) for row in answer["waiting"]]
    print_table(("EFFECTIVE AT", "SATELLITES", "NEW SKY"), rows, "no new elements wait")
    if answer.get("behind"):
        print_fields([("nodes behind", _names(answer["behind"]))])
