"""Published files, and jobs that take them, in a mesh whose relay runs release 0.3.0."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshd.client import Job, Placement
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_node_of_0_3_0_relays_lists_and_inputs_and_collects_the_results(tmp_path):
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for name in ("ground", "old", "camera"):
            mesh.start(name, "--allow-command", released=name == "old")
        for name in ("ground", "camera"):
            assert meshd("connect", mesh.address("old"), home=tmp_path / name).code == 0
        ground = mesh["ground"]
        mesh["camera"].publish("picture", bytes(100_000))
        until(lambda: ground.files()["files"], WITHIN_S)
        assert ground.files(nodes=["old"])["files"] == []

        def count(node: str) -> Job:
            placement = Placement(nodes=(node,))
            return Job(command=("wc", "-c"), published="*", sink="old", placement=placement)

        job = ground.submit(count("ground"))
        assert "old" not in ground.wait(job)["guardians"]
        assert mesh["old"].result(job)[0].split() == [b"100000"]
        with pytest.raises(MeshError, match=r"old: .*held_by"):
            ground.submit(count("old"))
        assert "unknown-message" not in mesh.logs() and "bad-message" not in mesh.logs()
