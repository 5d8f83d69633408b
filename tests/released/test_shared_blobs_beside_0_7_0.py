"""A file that all shards read, in a chain of real daemons of which one runs release 0.7.0."""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from meshd.client import Job, Placement
from meshd.network.blobs.referrals import SPREAD_BYTES
from tests.cli.conftest import WITHIN_S
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_node_of_0_7_0_follows_a_referral_and_passes_the_file_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each job adds the next node of the chain, so the order of the requests is certain."""
    monkeypatch.chdir(tmp_path)
    Path("model").write_bytes(bytes(SPREAD_BYTES))
    names = ("origin", "near", "old", "far")
    with closing(MixedMesh(tmp_path, "0.7.0")) as mesh:
        for name in names:
            mesh.start(name, "--allow-command", "--slots", "1", released=name == "old")
        for name, neighbour in pairwise(names):
            mesh[name].connect(mesh.address(neighbour))
        until(lambda: all(len(mesh[name].nodes()) == len(names) for name in names), WITHIN_S)
        origin = mesh["origin"]
        for name in names[1:]:
            placement = Placement(nodes=(name,))
            job = Job(
                command=("true",), files=("model",), shards=2, guardians=1, placement=placement
            )
            id = origin.submit(job)
            origin.wait(id)
            traffic = origin.job(id)["traffic"]
            assert traffic["byte_hops"] == pytest.approx(SPREAD_BYTES, rel=0.1), name
