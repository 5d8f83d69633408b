"""Commands about orbits and contacts: `meshd links` and `constellations`.

`links` either asks a daemon, or works offline from a constellation or a contact plan.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Annotated, Any

from meshd.base.intake.places import split_places
from meshd.base.options import Argument, Option
from meshd.cli.output import (
    BookingFiles,
    Catalog,
    Columns,
    Constellation,
    Home,
    Json,
    LinkRules,
    PlanFile,
    Start,
    Stations,
    format_ms,
    print_records,
)
from meshd.cli.passes import show_passes
from meshd.client.connection import Client
from meshd.client.options.completion import complete_node
from meshd.host.adapters.terminal import print_json, print_status
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.orbits.sky.hypatia_presets import HypatiaShell
    from meshd.orbits.sky.presets import Constellation as Preset
    from meshd.orbits.sky.walker import Shell

LinkedNode = Annotated[
    str | None,
    Argument(
        metavar="[NODE]",
        help="Node, satellite or city whose contacts are listed. Required offline. Default: "
        "this node.",
        autocompletion=complete_node,
    ),
]
Span = Annotated[
    str | None,
    Option(
        "--for",
        help="Length of the period to list, such as 90s, 20m or 2h. Default: 20m, or with --past "
        "the whole record.",
    ),
]
Past = Annotated[
    bool,
    Option(
        "--past",
        help="List the daemon's recent passes instead: when each was predicted, and what "
        "happened. NODE then selects the passes of one peer.",
    ),
]
Everything = Annotated[
    bool,
    Option(
        "--all",
        help="Make --past list every recorded pass, also those of sites without a node. "
        "Default: the latest 20.",
    ),
]


def links(
    node: LinkedNode = None,
    start: Start = None,
    duration: Span = None,
    past: Past = False,
    everything: Everything = False,
    stations: Stations = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    bookings: BookingFiles = None,
    link: LinkRules = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List a node's predicted contacts (link windows) or past passes.

    With --constellation, --catalog or --plan, no daemon is needed. Times are in UTC.

    Example: meshd links --for 2h

    Example: meshd links London --constellation iridium --for 10m

    Example: meshd links --past

    Example: meshd links s-1-1 --past --for 24h --json
    """
    if past:
        if start or stations or constellation or catalog or plan or link or bookings:
            message = "--past reads a daemon's record, and takes only NODE, --for and --all"
            raise InputError("usage", message)
        return show_passes(Client(home), node, duration, everything, json)
    if everything:
        raise InputError("usage", "--all only works with --past")
    if constellation or catalog or plan or bookings:
        from meshd.host.offline import OfflineSource, offline_links

        if node is None:
            raise InputError("usage", "NODE is required offline: give a satellite or a city")
        source = OfflineSource(constellation, catalog, plan, link, bookings)
        answer = offline_links((node, *split_places(stations)), source, start, duration)
    else:
        query = {"node": node, "from": start, "for": duration}
        answer = Client(home).get("/v1/links", query)
    if json:
        print_json(answer)
    else:
        _print_links(answer)


def _print_links(answer: dict[str, Any]) -> None:
    print_status(f"{answer['node']}, {answer['from']} to {answer['until']}")
    columns: Columns = {
        "PEER": lambda row: row["peer"] + _direction(row),
        "BEGIN": "begin",
        "FINISH": "finish",
        "RANGE": lambda row: f"{row['range_km']:.1f} km",
        "LIGHT": lambda row: format_ms(row["light_ms"]),
        "NOW": _link_state,
    }
    print_records(answer["links"], columns, "no contact is predicted in that time")


def _direction(row: dict[str, Any]) -> str:
    """Return the remark that follows the peer of a one-way contact, or "" for a two-way contact."""
    if row.get("send_bps") == 0:
        return " (incoming only)"
    return " (outgoing only)" if row.get("receive_bps") == 0 else ""


def _link_state(row: dict[str, Any]) -> str:
    """Return a contact's NOW column: "-" if closed, else "up" or "not up", or "open" offline."""
    if not row["open"]:
        return "-"
    return "open" if row["up"] is None else "up" if row["up"] else "not up"


# --- meshd constellations -------------------------------------------------------------------------

_HYPATIA_SOURCES = {
    "hypatia": "Hypatia's shell, cities and ground links, some below the horizon",
    "honest": "the same above the true horizon",
}
"""Text for the SOURCE column of the presets from Hypatia, by the prefix of their name."""


def constellations(json: Json = False) -> None:
    """List the built-in constellations and their sources.

    Any of the listed names can be passed to --constellation.

    Example: meshd constellations
    """
    from meshd.orbits.sky.hypatia_presets import HYPATIA_PRESETS
    from meshd.orbits.sky.presets import CONSTELLATIONS

    rows = [_preset(preset) for preset in CONSTELLATIONS.values()]
    rows += [_hypatia_preset(name, shell) for name, shell in HYPATIA_PRESETS.items()]
    columns: Columns = {
        "NAME": "name",
        "PLANES x SATELLITES": lambda row: _planes(row["shells"]),
        "TOTAL": "satellites",
        "ALTITUDE": lambda row: f"{_range([shell['altitude_km'] for shell in row['shells']])} km",
        "INCLINATION": lambda row: (
            f"{_range([shell['inclination_deg'] for shell in row['shells']])} deg"
        ),
        "SOURCE": "source",
    }
    print_records(rows, columns, "none", json=json)


def _planes(shells: list[dict[str, Any]]) -> str:
    """Format shell sizes as planes x satellites per plane, as in "72 x 22" or "2 of 72 x 22"."""
    counts = Counter(f"{shell['planes']} x {shell['slots']}" for shell in shells)
    return ", ".join(f"{n} of {size}" if n > 1 else size for size, n in counts.items())


def _range(values: list[float]) -> str:
    low = min(values)
    high = max(values)
    return f"{low:g}" if low == high else f"{low:g}-{high:g}"


def _preset(preset: Preset) -> dict[str, Any]:
    from meshd.orbits.sky.formats.constellation_code import code_of

    return {
        "name": preset.name,
        "satellites": sum(shell.total for shell in preset.shells),
        "source": preset.source,
        "code": "+".join(map(code_of, preset.shells)),
        "shells": [
            {
                **_shell(shell.name, shell),
                "pattern": shell.pattern,
                "phasing": shell.phasing,
                "source": shell.source,
                "relay": shell.relay,
            }
            for shell in preset.shells
        ],
    }


def _hypatia_preset(name: str, shell: HypatiaShell) -> dict[str, Any]:
    """Describe one of Hypatia's presets. Its `code` is None because it is not a Walker shell."""
    return {
        "name": name,
        "satellites": shell.total,
        "source": _HYPATIA_SOURCES[name.partition(":")[0]],
        "code": None,
        "shells": [_shell(name, shell)],
    }


def _shell(name: str, shell: Shell | HypatiaShell) -> dict[str, Any]:
    return {
        "name": name,
        "satellites": shell.total,
        "planes": shell.planes,
        "slots": shell.slots,
        "altitude_km": shell.altitude_km,
        "inclination_deg": shell.inclination_deg,
        "min_elevation_deg": shell.min_elevation_deg,
    }
