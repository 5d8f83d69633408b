"""Real daemons along half of a ring in a lattice, whose last is six hops from the first."""

import os

import numpy as np
from msgspec.structs import replace

from meshd.client import Mesh
from meshd.demo.fleet import DaemonFleet
from meshd.host.config import Config
from meshd.orbits.sky.stations import ground_points_deg
from protocols.types import MINUTE
from tests.daemon.conftest import until

RING = Config(constellation="D:1200:55:14/1/0", isl="lattice", allow_command=True, slots=1)

NAMES = tuple(f"s-1-{slot}" for slot in range(1, 8))


async def start_in_a_row(fleet: DaemonFleet, names: tuple[str, ...], ring: Config = RING) -> None:
    """Start a daemon at each site, and wait until it has a link to the one before."""
    for before, name in zip((None, *names), names, strict=False):
        addresses = fleet.daemons[before].addresses[:1] if before else ()
        node = (await fleet.start(name, replace(ring, satellite=name, bootstrap=addresses))).node
        if before:
            peer = fleet.daemons[before].context.me
            await until(lambda node=node, peer=peer: bool(node.neighbours.ready_link(peer)))


def node_of_a_call(mesh: Mesh, region: object) -> str:
    with mesh.executor(1, region=region) as pool:
        return pool.submit(os.getenv, "MESHD_WORKER_NODE").result()


def place_below(fleet: DaemonFleet, *sites: int) -> str:
    """Return the coordinates of the point below the middle of some satellites in a minute."""
    context = fleet.daemons[NAMES[0]].context
    at = np.array([context.clock.now() + MINUTE])
    positions = context.node.cluster.geometry.positions_km(np.array(sites), at.repeat(len(sites)))
    position = positions.mean(axis=0, keepdims=True)
    longitude, latitude = (float(each[0]) for each in ground_points_deg(position, at))
    return f"{abs(latitude):.2f}{'NS'[latitude < 0]},{abs(longitude):.2f}{'EW'[longitude < 0]}"
