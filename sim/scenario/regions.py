"""The key `over` of timeline actions: its region, and the satellites that are in it."""

from collections.abc import Callable, Iterable
from pathlib import Path

import numpy as np
from msgspec import UNSET
from msgspec.structs import replace

from meshd.host.adapters.region_files import read_outline
from meshd.orbits.sky.regions import RADIUS_KM, find_region
from protocols.errors import InputError
from protocols.jobspec import RegionSpec
from protocols.types import Instant
from sim.scenario.actions import RegionalAction, Serve, Submit
from sim.scenario.actions.base import PlacedAction
from sim.scenario.errors import at_key
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology


def satellites_over(
    scenario: Scenario,
    topology: Topology,
    place: str,
    radius_km: float,
    at: Instant,
    warn: Callable[[str], None],
    among: Iterable[str] | None = None,
) -> tuple[str, ...]:
    """Return the satellites of a mesh that are in a region at an instant, whether up or down.

    Args:
        place: The name of a region, coordinates, or the path of a GeoJSON file.
        radius_km: The distance from the point or the outline that still counts as inside.
        warn: Receives the warnings about a GeoJSON file that the scenario does not contain.
        among: The names of the only sites to test, or None for all.

    Raises:
        MeshError: If the region is unknown or invalid, a name is unknown, or there are no orbits.
    """
    from meshd.queries.region_capacity import FleetPositions, positions_of  # Few runs need this.

    sky = topology.sky_at(at)
    if sky is None:
        advice = "name the nodes, or use `constellation` or `catalog`"
        raise InputError(
            "bad-region", f"`members` have no orbits, so none is over {place}: {advice}"
        )
    region = _region(scenario, topology.folder, place, radius_km, warn)
    fleet = positions_of(sky, at)
    if among is None:
        sites = fleet.inside(region)
    else:
        chosen = np.array(sorted(set(map(sky.index_of, among))), np.int64)
        chosen = chosen[chosen < sky.n_satellites]
        sites = chosen[FleetPositions(fleet.positions[chosen], at).inside(region)]
    running = frozenset(topology.names)
    names = (sky.names[site] for site in sites.tolist())
    return tuple(name for name in names if topology.is_lazy or name in running)


def with_region(
    action: Submit | Serve, scenario: Scenario, folder: Path, warn: Callable[[str], None]
) -> Submit | Serve:
    """Return a job or a service in which `region` has replaced `over` and `radius_km`.

    Raises:
        MeshError: If the region is unknown or invalid.
    """
    if not action.over:
        return action
    region = _region(scenario, folder, action.over, radius_of(action), warn)
    return replace(action, region=region, over=UNSET, radius_km=UNSET)


def _region(
    scenario: Scenario, folder: Path, place: str, radius_km: float, warn: Callable[[str], None]
) -> RegionSpec:
    outline = dict(scenario.outlines or ()).get(place)
    if outline is None:
        place, outline = read_outline(place, radius_km, folder, warn)
    return find_region(place, radius_km, outline)


def radius_of(action: RegionalAction | PlacedAction) -> float:
    """Return the radius of an action's region in km, which has the same default as for a job."""
    return RADIUS_KM if action.radius_km is UNSET else action.radius_km


def with_outlines(
    scenario: Scenario, folder: Path, warn: Callable[[str], None] | None = None
) -> Scenario:
    """Return the scenario with the polygons of its actions' GeoJSON files in `outlines`.

    Polygons that the scenario already has are kept if their file is absent, as in a run's folder.

    Raises:
        ScenarioError: If a file cannot be read from `folder`, or does not define an area.
    """
    saved = dict(scenario.outlines or ())
    outlines = {}
    regions = (
        (radius_of(action), f"{key}[{index}].over", action.over)
        for key in ("jobs", "timeline")
        for index, action in enumerate(getattr(scenario, key))
        if isinstance(action, RegionalAction | PlacedAction) and action.over
    )
    for radius_km, where, place in sorted(regions):  # The smallest radius needs the most detail.
        if place in saved and not (folder / Path(place).expanduser()).exists():
            outlines[place] = saved[place]
        elif place not in outlines:
            with at_key(where):
                outlines[place] = read_outline(place, radius_km, folder, warn)[1]
    return replace(scenario, outlines=tuple(pair for pair in outlines.items() if pair[1]) or UNSET)
