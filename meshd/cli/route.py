"""The `meshd route` and `meshd table` commands, which show paths and the routing table.

A route is computed either by a daemon, or offline from a constellation or contact plan
(`meshd/host/offline.py`). Both produce the same JSON, which this module formats as text.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.intake.places import split_places
from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.base.units import format_rate
from meshd.cli.output import (
    NO_ROUTE,
    BookingFiles,
    Catalog,
    Columns,
    Home,
    Isl,
    Json,
    LinkRules,
    PlanFile,
    Start,
    Stations,
    format_bytes,
    format_duration,
    format_ms,
    print_fields,
    print_records,
)
from meshd.cli.route_csv import as_csv
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_status
from protocols.errors import InputError

Place = Annotated[
    str,
    Argument(
        help="Endpoint of the route: a node, a satellite, a city, or LAT,LON such as 67.88,21.07.",
        autocompletion=complete_node,
    ),
]
MorePlaces = Annotated[
    list[str] | None,
    Argument(
        metavar="[SOURCE TARGET]...",
        help="Further pairs of endpoints to find routes for.",
        autocompletion=complete_node,
    ),
]
Constellations = Annotated[
    list[str] | None,
    Option(
        "--constellation",
        help="Constellation to use offline (without a daemon): a preset from `meshd "
        "constellations`, or a code such as D:550:53:1584/72/1. Repeat the option to compare "
        "several.",
    ),
]
Csv = Annotated[
    bool,
    Option("--csv", help="Print CSV, with one row per path, or one row per sample with --step."),
]
Span = Annotated[
    str | None,
    Option(
        "--timeline",
        help="List every change of the path during a period of this length, such as 200s or 1h.",
    ),
]
Step = Annotated[
    str | None,
    Option(
        "--step",
        help="Sample the --timeline at this interval, such as 100ms or 1s. Default: the exact "
        "time of each change.",
    ),
]
Objective = Annotated[
    str,
    Option(
        "--by",
        help="Quantity to minimise: delay, hops or energy. With --timeline, `stable` avoids path "
        "changes (see --stay).",
    ),
]
Stay = Annotated[
    float,
    Option(
        "--stay",
        help="Percentage by which the current path may be longer than the best one before --by "
        "stable switches paths.",
    ),
]
Count = Annotated[
    int,
    Option(
        "--paths",
        help="Number of disjoint paths to find. Their total length is minimised, so the single "
        "shortest path may not be among them.",
    ),
]
Disjoint = Annotated[
    str,
    Option("--disjoint", help="Resource that the --paths paths must not share: nodes or links."),
]
Size = Annotated[
    str | None,
    Option(
        "--size",
        help="Predict when a transfer of this size, such as 10GB or 64MiB, arrives, using only "
        "contacts that last long enough to carry it.",
    ),
]
Explain = Annotated[
    bool,
    Option(
        "--explain",
        help="Show the contacts on the path, waiting times, the next best path, and why "
        "shorter links are not used. A daemon also shows which links are full.",
    ),
]
Plot = Annotated[
    str | None,
    Option(
        "--plot",
        help="Plot the round-trip time over the --timeline (1h if not given) to this .png, .svg "
        "or .pdf file. Offline only.",
    ),
]
Routing = Annotated[
    str | None,
    Option(
        "--routing",
        help="Python function to use as the routing rule, as FILE.py:FUNCTION. Offline only.",
    ),
]


QUERY = ("at", "timeline", "step", "by", "stay_percent", "k", "disjoint", "explain", "size")
"""Parameters of `meshd route` that work both with a daemon and offline."""

OFFLINE_OPTIONS = ("plot", "stations", "isl", "routing", "bookings")
"""Options of `meshd route` that are rejected when a daemon computes the route."""

OFFLINE_ONLY = "only works offline: add --constellation, --catalog or --plan"
"""End of the error message for an option that only works offline."""

ABSENT_MAX = 6
"""Maximum number of sites without a node that the text of a route names."""


def route(
    context: click.Context,
    source: Place,
    target: Place,
    more: MorePlaces = None,
    at: Start = None,
    timeline: Span = None,
    step: Step = None,
    by: Objective = "delay",
    stay_percent: Stay = 10.0,
    k: Count = 1,
    disjoint: Disjoint = "nodes",
    explain: Explain = False,
    size: Size = None,
    plot: Plot = None,
    stations: Stations = None,
    constellations: Constellations = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    bookings: BookingFiles = None,
    link: LinkRules = None,
    isl: Isl = None,
    routing: Routing = None,
    home: Home = None,
    json: Json = False,
    csv: Csv = False,
) -> None:
    """Find the best path between two nodes or places.

    With --constellation, --catalog or --plan, the path is computed offline, as --isl requires.
    Otherwise the daemon computes it, avoiding links and nodes that it knows to be down.

    With --by energy, each hop costs 1 + (range / 2,000 km)^2. With --by stable, a path is kept
    while all its links are up and it is at most --stay percent longer than the best path.

    Example: meshd route London Sydney --constellation starlink-1 --timeline 1h --plot rtt.png

    Example: meshd route London Sydney --constellation spacex-odc --explain

    Example: meshd route Manila Dalian --constellation hypatia:kuiper_630 --timeline 200s --json

    Example: meshd route Oslo Lima Rome Tokyo --constellation iridium --timeline 1h --step 1s --csv
    """
    pairs = _pairs((source, target, *(more or ())))
    if csv and json:
        raise InputError("usage", "--csv and --json cannot be combined")
    find = _offline_answers if constellations or catalog or plan else _daemon_answers
    _conclude(find(pairs, context.params), context.params)


def _pairs(places: Sequence[str]) -> list[tuple[str, str]]:
    if len(places) % 2:
        raise InputError("usage", f"{places[-1]} has no partner: places come in pairs")
    return list(zip(places[::2], places[1::2], strict=True))


def _daemon_answers(pairs: list[tuple[str, str]], options: dict[str, Any]) -> list[dict[str, Any]]:
    if given := [name for name in OFFLINE_OPTIONS if options[name]]:
        raise InputError("usage", f"--{given[0]} {OFFLINE_ONLY}")
    if options["csv"] and options["step"]:
        raise InputError("usage", f"--csv with --step {OFFLINE_ONLY}")
    texts = {name: str(options[name]) for name in QUERY if options[name] is not None}
    client = Client(options["home"] and Path(options["home"]))
    answers = [client.get("/v1/route", {"from": a, "to": b, **texts}) for a, b in pairs]
    if not options["json"] and any(answer.get("basis") == "lattice" for answer in answers):
        print_status("assuming that every satellite works, except as `meshd outage ls` shows here")
    return answers


def _offline_answers(pairs: list[tuple[str, str]], options: dict[str, Any]) -> list[dict[str, Any]]:
    from meshd.host.offline import OfflineSource, offline_routes  # imports NumPy and the kernels
    from meshd.orbits.sky import parse_duration
    from meshd.queries.query import RouteQuery, samples_json

    asked = {name: options[name] for name in QUERY}
    plot = options["plot"]
    asked["timeline"] = asked["timeline"] or ("1h" if plot else None)
    query = RouteQuery(**asked).check()
    rules = [f"{key}={options[key]}" for key in ("isl", "routing") if options[key]]
    others = list(options["catalog"] or ()), options["plan"], [*(options["link"] or ()), *rules]
    names = dict.fromkeys(options["constellations"] or (None,))
    sources = [OfflineSource(name, *others, options["bookings"]) for name in names]
    found = offline_routes(pairs, split_places(options["stations"]), sources, query)
    if plot:
        from meshd.cli.plot import draw_rtt  # imports matplotlib (0.5 s)

        curves = [(answer["sky"], each.shown, each.best) for answer, each in found if each]
        found[-1].answer["plot"] = str(draw_rtt(curves, plot))
    for answer, timelines in found:
        if timelines and options["csv"] and query.step:
            answer["samples"] = samples_json(timelines.shown, parse_duration(query.step))
    return [answer for answer, _ in found]


def _conclude(answers: list[dict[str, Any]], options: dict[str, Any]) -> None:
    """Print the routes as CSV, JSON or text, and exit with `NO_ROUTE` if one was not found."""
    if options["csv"]:
        print_bytes(as_csv(answers))
    elif options["json"] and len(answers) == 1:
        print_json({key: value for key, value in answers[0].items() if key != "sky"})
    elif options["json"]:
        print_json({"routes": answers})
    else:
        for number, answer in enumerate(answers):
            if len(answers) > 1:
                under = f", {answer['sky']}" if "sky" in answer else ""
                print_line(*[""][:number], f"{answer['from']} to {answer['to']}{under}")
            _print_answer(answer, options["k"])
            _print_absent(answer.get("without_node", []))
    if not options["json"]:
        for note in dict.fromkeys(answer["note"] for answer in answers if "note" in answer):
            print_status(note)
    for answer in answers:
        arrives = answer["transfer"]["arrive"] if "transfer" in answer else answer.get("path")
        if "changes" not in answer and not arrives:
            raise click.exceptions.Exit(NO_ROUTE)


def _print_absent(sites: list[str]) -> None:
    """Say that a daemon's route is only predicted, if it crosses sites that have no node."""
    if sites:
        names = some_names(sites, ABSENT_MAX)
        print_status(f"this is only predicted, because there is no known node at {names}")


def _print_answer(answer: dict[str, Any], k: int) -> None:
    if "changes" in answer:
        _print_timeline(answer)
        return
    _print_path(answer)
    if "transfer" in answer:
        _print_transfer(answer["transfer"])
    if pieces := answer.get("transfer", {}).get("in_pieces"):
        when = f"at {pieces['arrive']}, after {pieces['takes_s']:.3f} s"
        print_line(f"In {len(pieces['legs'])} pieces, as daemons send it, the file arrives {when}.")
    if "alternatives" in answer:
        print_alternatives(answer, k)
    if "explain" in answer:
        _print_explanation(answer["explain"])
    if "full_links" in answer:
        _print_full_links(answer["full_links"])


def _print_path(answer: dict[str, Any]) -> None:
    if not answer["path"]:
        print_status(answer["why"])
        return
    rows: list[tuple[str, object]] = [
        ("path", " > ".join(answer["path"])),
        ("hops", answer["hops"]),
        ("at", answer["at"]),
        ("one way", format_ms(answer["one_way_ms"])),
        ("round trip", format_ms(answer["rtt_ms"])),
        ("holds until", _holds_until(answer)),
    ]
    if "arrive" in answer:
        rows += [("arrives", answer["arrive"]), ("why", answer["why"])]
    ground_ms = answer.get("great_circle_rtt_ms")
    if ground_ms is not None:
        rows.append(
            ("light over ground", f"{format_ms(ground_ms)} round trip, along the great circle")
        )
    print_fields(rows)


def _holds_until(answer: dict[str, Any]) -> str:
    """Say when a path ends, or else how far the search for its end went."""
    until: str | None = answer["valid_until"]
    if until == answer["at"] and "arrive" not in answer:  # as under a user's routing rule
        return "not predicted; --timeline shows when the path changes"
    if searched := answer.get("searched_until"):
        return f"at least {searched}, where the search ended"
    return until or "not predicted; no link of the path has a known end"


def _print_transfer(transfer: dict[str, Any]) -> None:
    size = format_bytes(transfer["size_bytes"])
    if transfer["arrive"] is None:
        print_status(f"{size}: {transfer['why']}")
        return
    print_line(f"{size} arrive at {transfer['arrive']}, after {transfer['takes_s']:.3f} s:")
    columns: Columns = {
        "FROM": "from",
        "TO": "to",
        "WAITS": lambda hop: f"{hop['wait_s']:.3f} s",
        "SENDING": lambda hop: f"{hop['sending_s']:.3f} s",
        "LIGHT": lambda hop: format_ms(hop["light_ms"]),
        "RATE": _rate,
    }
    print_records(transfer["hops"], columns, "no hops: both ends are the same place")


def _rate(hop: dict[str, Any]) -> str:
    """Format the rate of a hop, and say how it is known if the hop is a standing link."""
    basis = hop.get("rate_basis")
    if basis == "measured":
        return f"{format_rate(hop['rate_bps'], 3)} (measured)"
    return format_rate(hop["rate_bps"]) + (f" ({basis})" if basis else "")


def print_alternatives(answer: dict[str, Any], k: int) -> None:
    """Print the disjoint paths of a route, and say so if fewer than the requested `k` exist."""
    rows = answer["alternatives"]
    shared = "satellite" if answer["disjoint"] == "nodes" else "link"
    if len(rows) < k:
        print_status("", f"{len(rows)} of {k} paths: no more exist that share no {shared}")
    else:
        print_status("", f"{k} paths that share no {shared}, the shortest in total")
    if rows and answer["path"] not in [row["names"] for row in rows]:
        print_status("The path above is not among them, so they are no backups for it.")
    columns: Columns = {
        "": "number",
        "ROUND TRIP": lambda row: format_ms(row["rtt_ms"]),
        "HOPS": "hops",
        "ENERGY": lambda row: f"{row['energy_hops']:.1f}",
        "PATH": lambda row: _short_path(row["names"]),
    }
    print_records([row | {"number": n} for n, row in enumerate(rows, start=1)], columns, "none")


def _print_explanation(explanation: dict[str, Any]) -> None:
    print_line("")
    columns: Columns = {
        "FROM": "from",
        "TO": "to",
        "CONTACT": lambda row: f"{row['begin'][11:23]} to {row['finish'][11:23]}",
        "REMAINS": lambda row: (
            format_duration(row["left_s"]) + (" or more" if row["beyond_plan"] else "")
        ),
    }
    print_records(explanation["contacts"], columns, "there is no path now")
    rows: list[tuple[str, object]] = []
    if (ends := explanation["ends"]) is not None:
        reason = f": {ends['why']}" if ends["why"] else ""
        contact = f"{ends['from']} - {ends['to']} in {format_duration(ends['left_s'])}"
        rows.append(("ends first", contact + reason))
    if (other := explanation["next_best"]) is not None:
        longer = f"{format_ms(other['longer_ms'])} longer"
        if other["longer_ms"] < 0:
            longer = f"{format_ms(-other['longer_ms'])} shorter, but {other['hops']} hops"
        rows.append(("next best", f"{longer}: {_short_path(other['names'])}"))
    for link in explanation["shortcuts"]:
        saving = f"{link['from']} - {link['to']} would save {format_ms(link['saves_ms'])}"
        rows.append(("not used", f"{saving}; {link['why_not']}"))
    waits = [
        f"{format_duration(hop['wait_s'])} for {hop['to']}"
        for hop in explanation["rides"]
        if hop["wait_s"]
    ]
    if "hop_cost_km" in explanation:
        cost = f"its length plus {explanation['hop_cost_km']:,.0f} km for each laser link"
        rows.append(("cost of a path", cost))
        rows.append(("searched", f"{explanation['settled']:,} satellites, without waiting"))
    elif explanation["rides"]:
        rows.append(("waits", ", ".join(waits) or "none: every contact is open on arrival"))
    else:
        rows.append(("waits", "no path is predicted, even with waiting"))
    print_fields(rows)


def _print_full_links(links: list[dict[str, Any]]) -> None:
    """Print the full links that a daemon knows of, beginning with those on the path."""
    rows = [
        (
            "full on this path" if link["on_path"] else "full elsewhere",
            f"{link['from']} > {link['to']}: {link['priority']} packets wait "
            f"{format_ms(link['wait_ms'], 0)}",
        )
        for link in sorted(links, key=lambda link: not link["on_path"])
    ]
    none = "none of this daemon's own, and none that its packets have just met"
    print_fields(rows or [("full links", none)])


PATH_SHOWN_MAX = 8
"""Maximum number of nodes in a path that is printed without abbreviation."""


def _short_path(names: list[str]) -> str:
    """Format a path as "a > b > c", leaving out the middle of a long one."""
    if len(names) > PATH_SHOWN_MAX:
        names = [*names[:3], f"... {len(names) - 6} more ...", *names[-3:]]
    return " > ".join(names)


# --- over time ------------------------------------------------------------------------------------


def _print_timeline(answer: dict[str, Any]) -> None:
    columns: Columns = {
        "FROM": lambda row: f"+{row['at_s']:.3f}",
        "FOR": lambda row: format_duration(row["for_s"]),
        "ROUND TRIP": lambda row: _change_ms(row["rtt_ms"], row["rtt_end_ms"]),
        "HOPS": lambda row: row["hops"] or "-",
        "VIA": lambda row: _via(row["names"]),
        "WHY": "why",
    }
    print_records(answer["changes"], columns, "no changes")
    print_line("")
    print_fields(_timeline_summary(answer))


def _change_ms(first: float | None, last: float | None) -> str:
    """Format the round-trip times at the start and end of an interval, as one value if equal."""
    if first is None or last is None:
        return "-"
    return f"{first:.2f} ms" if abs(first - last) < 0.005 else f"{first:.2f} to {last:.2f} ms"


def _via(names: list[str]) -> str:
    """Format the first and last relay of a path, without its endpoints."""
    between = names[1:-1]
    if not names:
        return "no path"
    return " ... ".join(dict.fromkeys((between[0], between[-1]))) if between else "-"


def _timeline_summary(answer: dict[str, Any]) -> list[tuple[str, object]]:
    least, mean, most = (format_ms(answer[f"rtt_{name}_ms"]) for name in ("min", "mean", "max"))
    rows: list[tuple[str, object]] = [
        ("between", f"{answer['from']} and {answer['to']}, {answer['at']} to {answer['until']}"),
        ("changes", f"{answer['path_changes']} of the path ({answer['by']})"),
        ("round trip", f"{least} to {most}, mean {mean}"),
    ]
    gaps = [f"+{gap['from_s']:.3f} to +{gap['until_s']:.3f} s" for gap in answer["unreachable"]]
    if gaps:
        more = f" and {len(gaps) - 5} more times" if len(gaps) > 5 else ""
        rows.append(("no path", ", ".join(gaps[:5]) + more))
    if answer["great_circle_rtt_ms"] is not None:
        light = format_ms(answer["great_circle_rtt_ms"])
        fibre = format_ms(answer["fibre_rtt_ms"])
        rows.append(("over ground", f"light {light}, fibre {fibre}, along the great circle"))
    if against := answer.get("against_best"):
        changes = f"{against['changes']} changes instead of {against['changes_best']}"
        extra = f"{format_ms(against['mean_extra_ms'])} longer on average"
        limit = f"{format_ms(against['most_extra_ms'])} at most"
        rows.append(("against best", f"{changes}, {extra}, {limit}"))
    if "plot" in answer:
        rows.append(("plot", answer["plot"]))
    return rows


# --- meshd table ----------------------------------------------------------------------------------


def table(home: Home = None, json: Json = False) -> None:
    """Show the routing table: the next hop to every node.

    HOLD is the time that a packet sent now would wait for a contact, and ONE WAY is its travel
    time. Routes avoid links and nodes that are known to be down.

    Example: meshd table
    """
    answer = Client(home).get("/v1/table")
    if json:
        print_json(answer)
        return
    columns: Columns = {
        "TO": "to",
        "NEXT": "next",
        "HOLD": lambda row: format_ms(row["hold_ms"]) if row["hold_ms"] else "-",
        "ONE WAY": lambda row: format_ms(row["one_way_ms"]),
        "HOPS": "hops",
    }
    empty = "no other node can be reached; join one with: meshd connect ADDRESS"
    print_records(answer["entries"], columns, empty)
    if answer["unreachable"]:
        print_line(f"no route to: {', '.join(answer['unreachable'])}")
    if "note" in answer:
        print_status(answer["note"])
