"""Captures node positions and links at the start of a run, for `map.json`.

The drawing code is in `map_plot.py`, so that this module does not need to import matplotlib.
"""

import msgspec
import numpy as np

from meshd.orbits.lattice import Lattice
from meshd.orbits.sky.stations import geodetic, to_fixed
from protocols.types import Instant
from sim.outcomes.outcome import Outcome
from sim.scenario.topology import Topology

LINKS_MAX = 50_000
"""Maximum number of links stored in `map.json`. Any further links are omitted."""

WHOLE_PLACES_MAX = 5_000
"""Maximum number of satellites stored in `map.json` for a lattice with dormant satellites."""


class NodePosition(msgspec.Struct, frozen=True):
    """A node's name, kind and geodetic position. The coordinates are None if it has none."""

    name: str
    kind: str
    latitude_deg: float | None = None
    longitude_deg: float | None = None
    altitude_km: float | None = None


class MapData(msgspec.Struct, frozen=True):
    """A snapshot of the network at the instant `at`, as stored in `map.json`."""

    at: Instant
    places: tuple[NodePosition, ...]
    links: tuple[tuple[int, int], ...]
    """The open contacts and the cables, as pairs of indices into `places`."""

    @property
    def has_orbits(self) -> bool:
        """Whether any node has a position, so that the network can be drawn on a world map."""
        return any(place.latitude_deg is not None for place in self.places)


def _lazy_map(lattice: Lattice, outcome: Outcome | None, at: Instant) -> MapData:
    """Return the positions of the stations and of some whole nodes, those on paths first."""
    stations = [station.name for station in lattice.sky.stations]
    paths = (name for packet in outcome.packets for name in packet.path) if outcome else ()
    names = list(dict.fromkeys((*stations, *paths, *(outcome.nodes if outcome else ()))))
    sites = [lattice.index_of(name) for name in names[: len(stations) + WHOLE_PLACES_MAX]]
    fixed = to_fixed(lattice.positions(sites, at)[None], np.array([at], dtype=np.int64))[0]
    places = tuple(
        NodePosition(lattice.name_of(site), lattice.sky.kinds[site], *geodetic(position))
        for site, position in zip(sites, fixed, strict=True)
    )
    return MapData(at, places, ())


def map_data_of(topology: Topology, at: Instant, outcome: Outcome | None = None) -> MapData:
    """Return the node positions and links at an instant.

    A satellite whose orbit cannot be propagated to that instant gets no position. The map of a lazy
    topology has no links, and only satellites that were whole in `outcome`.
    """
    if topology.is_lazy and topology.lattice:
        return _lazy_map(topology.lattice.lattice, outcome, at)
    index = {name: number for number, name in enumerate(topology.names)}
    links = [(index[a], index[b]) for a, b, _ in topology.cables]
    plan = topology.plan
    if plan is not None:
        pairs = ((plan.names[a], plan.names[b]) for a, b in plan.open_at(at))
        links += [(index[a], index[b]) for a, b in pairs if a in index and b in index]
    positions: dict[str, tuple[float, float, float]] = {}
    if (sky := topology.sky_at(at)) is not None:
        instants = np.array([at], dtype=np.int64)
        fixed = to_fixed(sky.states_at(instants)[0], instants)[0]
        for name, position in zip(sky.names, fixed, strict=True):
            if name in index and bool(np.isfinite(position).all()):
                positions[name] = geodetic(position)
    places = tuple(
        NodePosition(name, kind, *positions.get(name, (None, None, None)))
        for name, kind in zip(topology.names, topology.kinds, strict=True)
    )
    return MapData(at, places, tuple(links[:LINKS_MAX]))
