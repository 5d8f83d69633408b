"""A node of release 0.3.0 runs the worker of an executor in a far region of a lattice."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.client import Mesh
from tests.apps.executor.far_ring import NAMES, RING, node_of_a_call, place_below, start_in_a_row
from tests.daemon.conftest import open_daemons, until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


async def test_a_far_node_of_0_3_0_is_found_and_runs_a_worker(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.3.0")) as old:
        async with open_daemons(RING, tmp_path / "new") as fleet:
            await start_in_a_row(fleet, NAMES[:-1])
            last = fleet.daemons[NAMES[-2]]
            flags = ("--constellation", RING.constellation, "--link", "isl=lattice")
            flags += ("--satellite", NAMES[-1], "--bootstrap", last.addresses[0], "--allow-command")
            await trio.to_thread.run_sync(partial(old.start, NAMES[-1], *flags, released=True))
            await until(lambda: last.node.router.directory.node_at(6) is not None)
            mesh = Mesh(fleet.home(NAMES[0]))
            node = await trio.to_thread.run_sync(node_of_a_call, mesh, place_below(fleet, 6))
            assert node == NAMES[-1]
