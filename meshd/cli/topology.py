"""The `meshd topology` command, which measures how well a link policy connects satellites."""

from contextlib import nullcontext
from pathlib import Path
from typing import Annotated, Any

from meshd.base.intake.places import split_places
from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout, printed_file
from meshd.cli.output import (
    Antennas,
    Columns,
    Constellation,
    Ground,
    Isl,
    Json,
    LinkRules,
    Stations,
    Terminals,
    format_duration,
    print_fields,
    print_records,
)
from meshd.host.adapters.terminal import print_json

Files = Annotated[
    list[str] | None,
    Argument(
        metavar="[FILE]...",
        help="Files or folders of orbital elements or ephemerides. Omit them to use "
        "--constellation.",
    ),
]
Against = Annotated[
    Path | None,
    Option(
        "--against",
        help="Compare the contacts with a plan written by --out, or with those of another file "
        "of orbital elements.",
    ),
]
Start = Annotated[
    str | None,
    Option(
        "--at",
        help="Start time, as 2026-06-28T12:00:00Z or relative to now, as +20m. Default: the "
        "epoch of the newest orbital elements.",
    ),
]
Span = Annotated[
    str, Option("--for", help="Length of the period to analyse, such as 90s, 20m or 2h.")
]
Save = Annotated[
    str | None,
    Option(
        "--out",
        "-o",
        help="Save the contact plan to this file, or - for stdout, for a later --against.",
    ),
]


def topology(
    files: Files = None,
    constellation: Constellation = None,
    policy: Isl = None,
    start: Start = None,
    duration: Span = "2h",
    terminals: Terminals = None,
    stations: Stations = None,
    ground: Ground = None,
    antennas: Antennas = None,
    link: LinkRules = None,
    save: Save = None,
    against: Against = None,
    json: Json = False,
) -> None:
    """Analyse the links and connectivity of a constellation.

    The command detects orbital shells and planes, predicts the links, and reports how well they
    connect the satellites. No daemon is needed.

    Example: meshd topology starlink.tle --isl fitted --for 2h

    Example: meshd topology today.tle --against yesterday.tle
    """
    from meshd.host.offline import OfflineSource, offline_topology  # imports NumPy

    rules = {"isl": policy, "terminals": terminals, "ground": ground, "antennas": antennas}
    source = OfflineSource(constellation, files, link=link)
    places = split_places(stations)
    to_stdout = is_stdout(save, json=json, binary=True)
    named = None if save is None else Path(save)
    with printed_file(".plan") if to_stdout else nullcontext(named) as path:
        answer = offline_topology(source, rules, (start, duration), places, path, against)
        if json:
            print_json(answer)
        else:
            _print_answer(answer)


def _print_answer(answer: dict[str, Any]) -> None:
    columns: Columns = {
        "SHELL": lambda shell: f"{shell['altitude_km']:.1f} km",
        "INCLINATION": lambda shell: f"{shell['inclination_deg']:.2f} deg",
        "SATELLITES": "satellites",
        "PLANES": "planes",
    }
    empty = "no shells: fewer than 8 satellites share an orbit"
    print_records(answer["fitted_shells"], columns, empty)
    changes = answer.get("changes")
    print_fields(
        [
            ("from", answer["from"]),
            ("until", answer["until"]),
            ("policy", answer["policy"]),
            ("satellites", answer["satellites"]),
            ("in shells", f"{answer['satellites'] - answer['strays']}, {answer['strays']} strays"),
            ("planes", answer["planes"]),
            ("largest component", f"{100 * answer['largest_component']:.2f}% at the least"),
            ("links of a satellite", f"{answer['degree']:.3f} on average"),
            (
                "acquisitions",
                f"{answer['acquisitions_per_satellite_hour']:.3f} a satellite an hour",
            ),
            *_contact_rows(answer),
            ("computed in", f"{answer['seconds']:.2f} s"),
            *([("changes", _changes(changes))] if changes else []),
        ]
    )


def _contact_rows(answer: dict[str, Any]) -> list[tuple[str, object]]:
    """Return the rows that count the contacts, and say which figures of a lattice are estimates."""
    sampled = answer.get("sampled")
    if sampled is None:
        return [("contacts", f"{answer['contacts']}, {answer['plan_bytes']} bytes packed")]
    if sampled["satellites"] == answer["satellites"]:
        return [("contacts", answer["contacts"])]
    connectivity = f"the component at {sampled['instants']} instants"
    return [
        ("contacts", f"about {answer['contacts']}"),
        ("sampled", f"{connectivity}, the rest from {sampled['satellites']} satellites"),
    ]


def _changes(changes: dict[str, Any]) -> str:
    text = f"{changes['gone']} contacts gone, {changes['fresh']} new, {changes['moved']} moved"
    if changes["moved"]:
        text += f" (by a median of {format_duration(changes['moved_median_s'])})"
    return text
