"""Turns the orbits of a scenario into the settings of one daemon for each satellite and station."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from meshd.base.intake.functions import is_function_name
from meshd.base.intake.places import point_with_map_file
from meshd.base.mesh_tables import DEFAULT_EPOCH, Slots, Subset
from meshd.base.names import matching_nodes
from meshd.host.adapters.user_files import names_station_file
from meshd.host.config import Config, check_settings
from meshd.scheduler.power.spacecraft import is_craft_file
from protocols.errors import InputError
from protocols.types import Instant

SIMULATED_LINK_KEYS = ("loss", "lost_frames", "access", "dishes", "sources")
"""The keys of a scenario's `[link]` table that are not part of a daemon's link policy."""


class FleetNodeKeys(msgspec.Struct, frozen=True):
    """The keys of a scenario's `[node]` table that tell satellites and stations apart."""

    ground_slots: Slots = 0
    craft: str = "none"


class FleetTables(msgspec.Struct, frozen=True):
    """The keys of a scenario that describe its orbits, with the simulator's defaults."""

    constellation: str = ""
    catalog: str = ""
    stations: tuple[str, ...] = ()
    bookings: str | tuple[str, ...] = ()
    subset: Subset = Subset()
    epoch: str = DEFAULT_EPOCH
    link: dict[str, str | bool | int | float] = {}
    node: FleetNodeKeys = FleetNodeKeys()


def site_settings(
    fleet: FleetTables, folder: Path, start: Instant, warn: Callable[[str], None]
) -> dict[str, dict[str, Any]]:
    """Return the settings of each site's daemon by name, beginning with the stations.

    Args:
        folder: The absolute path of the scenario's folder, from which its relative paths start.
        start: The mission time at which the mesh starts.

    Raises:
        MeshError: If the orbits, the stations or the link policy cannot be used.
    """
    from meshd.daemon.planner import plan_source_of  # It is too slow for the other commands.
    from meshd.orbits.contacts.plan_builder import check_plannable

    if fleet.constellation and fleet.catalog:
        raise InputError("bad-scenario", "give either a constellation or a catalog, not both")
    shared = _sky_settings(fleet, folder)
    check_settings(shared)
    source = plan_source_of(msgspec.convert(shared, Config))
    assert source is not None
    sky = source.sky
    policy = source.policy
    try:
        check_plannable(policy)
    except InputError:
        message = "a local mesh cannot run a lattice; choose another isl in [link]"
        raise InputError("bad-scenario", message) from None
    patterns = fleet.subset.satellites
    matches = matching_nodes(
        sky.names[: sky.n_satellites], [patterns] if isinstance(patterns, str) else patterns
    )
    satellites = fleet.subset.thin_out(matches)
    for warning in source.warnings(start):
        warn(warning)
    assigns_links = policy.isl != "none" or policy.ground != "all"
    if fleet.catalog and len(satellites) < sky.n_satellites and assigns_links:
        warn(
            "daemons assign lasers and antennas within the whole catalog, and the simulator "
            "within [subset]; for the same links, remove the other satellites from the catalog"
        )
    craft = fleet.node.craft
    in_orbit = shared | {"craft": _absolute(craft, folder) if is_craft_file(craft) else craft}
    on_ground = shared | {"slots": fleet.node.ground_slots}
    return {
        **{station.name: on_ground | {"city": station.name} for station in sky.stations},
        **{name: in_orbit | {"satellite": name} for name in satellites},
    }


def _sky_settings(fleet: FleetTables, folder: Path) -> dict[str, Any]:
    """Return the settings from which all daemons compute the same contact plan."""
    bookings = [fleet.bookings] if isinstance(fleet.bookings, str) else fleet.bookings
    settings = {
        "constellation": fleet.constellation,
        "catalog": [_absolute(fleet.catalog, folder)] if fleet.catalog else [],
        "stations": [_absolute_place(place, folder) for place in fleet.stations],
        "bookings": [_absolute(file, folder) for file in bookings if file],
        "link": [
            f"{key}={_absolute(str(value), folder) if is_function_name(value) else value}"
            for key, value in sorted(fleet.link.items())
        ],
        "pass_tolerance": "0s",  # Loopback works at all times, so any tolerance lengthens a pass.
    }
    return {key: value for key, value in settings.items() if value}


def _absolute(path: str, folder: Path) -> str:
    return str(folder / Path(path).expanduser())


def _absolute_place(place: str, folder: Path) -> str:
    """Return a place with an absolute path if it is a station file or names an obstruction map."""
    if point := point_with_map_file(place):
        return str(point._replace(obstruction_map=_absolute(point.map_file, folder)))
    return _absolute(place, folder) if names_station_file(place, folder) else place
