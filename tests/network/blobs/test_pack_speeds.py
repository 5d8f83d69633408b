"""Tests that a standing link without a known rate gets packs only once it has proved slow."""

import pytest

from sim import Simulation
from tests.network.blobs.pack_inputs import edited, noise, table


def fetcher(mesh: Simulation, folder):
    """Return a function that has the satellite fetch some data, and returns the bytes saved."""

    def saved_on(data: bytes) -> int:
        before = mesh.client("sat").status()["saved_received_bytes"]
        cid = mesh.client("ground").publish("file", data)["cid"]
        mesh.client("sat").save_blob(cid, folder / "fetched", node="ground")
        assert (folder / "fetched").read_bytes() == data
        return mesh.client("sat").status()["saved_received_bytes"] - before

    mesh.run_for("5s")
    return saved_on


def cabled(rate_bps: float, delay_ms: float) -> Simulation:
    cable = {"between": ["ground", "sat"], "rate_bps": rate_bps, "light": f"{delay_ms}ms"}
    members = {"members": ["ground", "sat"], "node": {"blobs": "cached"}}
    return Simulation({**members, "cables": [cable], "duration": "1h"})


def test_the_first_blob_on_a_slow_cable_changes_to_its_pack_midway(tmp_path):
    with cabled(5e6, 20) as mesh:
        saved_on = fetcher(mesh, tmp_path)
        assert saved_on(table(2_000_000)) > 1_000_000
        assert saved_on(table(100_000, 1)) > 50_000


def test_blobs_of_one_piece_also_show_that_a_cable_is_slow(tmp_path):
    with cabled(2e6, 20) as mesh:
        saved_on = fetcher(mesh, tmp_path)
        old = noise(100_000)
        assert saved_on(old) == 0
        assert saved_on(edited(old, 500)) > 90_000


@pytest.mark.parametrize("delay_ms", [0.1, 30])
def test_a_fast_cable_gets_no_packs_whatever_its_delay(tmp_path, delay_ms):
    with cabled(1e9, delay_ms) as mesh:
        saved_on = fetcher(mesh, tmp_path)
        text = table(400_000)
        assert [saved_on(edited(text, at)) for at in range(12)] == [0] * 12
