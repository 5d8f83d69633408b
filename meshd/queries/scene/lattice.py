"""Computes the dashboard's frames from a lattice.

A frame describes each shell by the few numbers of its formula, from which the page computes every
position itself. Only the sites about which there is more to say are listed.
"""

import math
from collections.abc import Collection, Iterator

import numpy as np

from meshd.orbits.lattice import Lattice
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import EARTH_ROTATION_RAD_S, gmst
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.queries.lattice_predictor import LatticePredictor
from meshd.queries.scene.prediction import frame_of_states
from meshd.queries.scene.schema import FRAME_NS, SceneFrame, SceneShell
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

CONTACTS_NS = FRAME_NS + 2 * MINUTE
"""Time from the start of a lattice's frame for which it lists contacts."""

VELOCITY_STEP_NS = 10 * MILLISECOND
"""Time between the two positions from which a site's velocity is computed."""


def lattice_frame(
    predictor: LatticePredictor, begin: Instant, known: Collection[int], focus: int | None
) -> SceneFrame:
    """Return the five-minute frame of a lattice that starts at `begin`.

    Args:
        known: The sites that have a daemon. They are listed with the contacts among them, together
            with all ground stations.
        focus: A site that is listed with all of its contacts and their peers, or None.
    """
    lattice = predictor.lattice
    end = begin + CONTACTS_NS
    listed = {*known, *range(lattice.n_satellites, lattice.n_sites)}
    owners = {site for site in known if not lattice.is_station(site)}
    contacts = {
        (min(site, each.peer), max(site, each.peer), each.begin, each.finish)
        for site in sorted(owners if focus is None else {*owners, focus})
        for each in predictor.contacts_of(site, begin, end)
        if site == focus or each.peer in known
    }
    rows = np.array(sorted(contacts), np.int64).reshape(-1, 4)
    sites = np.union1d([*listed, *(() if focus is None else (focus,))], rows[:, :2]).astype(int)
    positions, later = (
        np.stack([lattice.positions(sites, at + step) for at in (begin, begin + FRAME_NS)])
        for step in (0, VELOCITY_STEP_NS)
    )
    frame = frame_of_states(
        (begin, end),
        tuple(map(lattice.name_of, sites.tolist())),
        int((sites < lattice.n_satellites).sum()),
        np.stack([positions, (later - positions) * (SECOND / VELOCITY_STEP_NS)]),
        np.column_stack([np.searchsorted(sites, rows[:, :2]), rows[:, 2:]]),
    )
    frame.shells = list(_shells(lattice, begin))
    return frame


def _shells(lattice: Lattice, at: Instant) -> Iterator[SceneShell]:
    """Yield the formula of each shell in the Earth-fixed frame, counting time from `at`."""
    seconds = (at - WALKER_EPOCH) / SECOND
    for number, shell in enumerate(lattice.shells):
        row = lattice.tables.shells[number]
        yield SceneShell(
            prefix=lattice.name_of(int(row["first"])).removesuffix("1-1"),
            planes=shell.planes,
            slots=shell.slots,
            relay=shell.relay,
            access=number in lattice.access_shells,
            radius=float(row["radius"]) / EARTH_RADIUS_KM,
            inclination=math.radians(shell.inclination_deg),
            node=float(row["node"] + row["node_rate"] * seconds - gmst(at)) % math.tau,
            node_step=float(row["arc"]) / shell.planes,
            node_rate=float(row["node_rate"]) - EARTH_ROTATION_RAD_S,
            phase=float(row["phase"] + row["phase_rate"] * seconds) % math.tau,
            phase_step=float(row["lead"]),
            phase_rate=float(row["phase_rate"]),
        )
