"""`meshd topology`: the links that a policy gives a sky, and how well they connect it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.adapters.terminal import print_json, print_warning, working
from meshd.cli.output import (
    Constellation,
    Json,
    LinkRules,
    Stations,
    format_duration,
    print_fields,
    print_table,
)
from meshd.intake.places import split_places

Files = Annotated[
    list[str] | None,
    typer.Argument(metavar="[FILE]...", help="Elements or ephemerides: files or a folder."),
]
Policy = Annotated[
    str | None,
    typer.Option(
        "--policy", "--isl", help="plus-grid, fitted, nearest or FILE.py:FUNCTION [by the sky]."
    ),
]
Terminals = Annotated[int | None, typer.Option("--terminals", help="Lasers of a satellite [4].")]
Ground = Annotated[
    str | None,
    typer.Option("--ground", help="Satellites of a station: all, highest or longest [all]."),
]
Antennas = Annotated[
    int | None,
    typer.Option("--antennas", help="Antennas of a station, unless it links to all [1]."),
]
Against = Annotated[
    Path | None, typer.Option("--against", help="Compare with a saved plan, or older elements.")
]


def topology(
    files: Files = None,
    constellation: Constellation = None,
    policy: Policy = None,
    start: Annotated[
        str | None, typer.Option("--from", help="TIME or +20m [epoch of the newest elements].")
    ] = None,
    duration: Annotated[str, typer.Option("--for", help="How long, as 90s, 20m or 2h.")] = "2h",
    terminals: Terminals = None,
    stations: Stations = None,
    ground: Ground = None,
    antennas: Antennas = None,
    link: LinkRules = None,
    save: Annotated[Path | None, typer.Option("--save", help="Write the plan to a file.")] = None,
    against: Against = None,
    json: Json = False,
) -> None:
    """Show the links of a sky, and how well they connect it.

    Example: meshd topology starlink.tle --policy fitted --for 2h

    Example: meshd topology today.tle --against yesterday.tle
    """
    from meshd.offline import OfflineSource, build_report  # numpy, scipy and numba: a second

    rules = {"isl": policy, "terminals": terminals, "ground": ground, "antennas": antennas}
    source = OfflineSource(constellation, files, link=link)
    report = build_report(source, rules, start, duration, split_places(stations))
    for line in report.warnings:
        print_warning(line)
    with working("measuring the mesh"):
        answer = report.answer(against)
    if save is not None:
        report.save(save)
    if json:
        print_json(answer)
    else:
        _print_answer(answer)


def _print_answer(answer: dict[str, Any]) -> None:
    print_table(
        ("SHELL", "INCLINATION", "SATELLITES", "PLANES"),
        [
            (
                f"{shell['altitude_km']:.1f} km",
                f"{shell['inclination_deg']:.2f} deg",
                shell["satellites"],
                shell["planes"],
            )
            for shell in answer["fitted_shells"]
        ],
        "no shells: fewer than 8 satellites share an orbit",
    )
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
            ("contacts", f"{answer['contacts']}, {answer['plan_bytes']} bytes packed"),
            ("computed in", f"{answer['seconds']:.2f} s"),
            *([("changes", _changes(changes))] if changes else []),
        ]
    )


def _changes(changes: dict[str, Any]) -> str:
    text = f"{changes['gone']} contacts gone, {changes['fresh']} new, {changes['moved']} moved"
    if changes["moved"]:
        text += f" (by a median of {format_duration(changes['moved_median_s'])})"
    return text
