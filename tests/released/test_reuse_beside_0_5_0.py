"""Reuse in a mesh that has a node of release 0.5.0."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

ECHO = ("echo", "{shard}")


def test_a_node_of_0_5_0_runs_and_guards_a_job_with_reuse_but_recalls_nothing(tmp_path):
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        mesh.start("ground", "--slots", "0", released=False)
        mesh.start("relay", "--slots", "0", released=False)
        mesh.start("old", "--allow-command", released=True)
        ground = mesh["ground"]
        for name in ("old", "relay"):
            assert meshd("connect", mesh.address(name), home=tmp_path / "ground").code == 0
        until(lambda: len(ground.nodes()) == 3, WITHIN_S)

        ground.run(Job(command=ECHO, shards=2), "one")
        results = ground.run(Job(command=ECHO, shards=3, reuse="one"), "two", strict=True)
        assert results == [b"0\n", b"1\n", b"2\n"] and ground.job("two")["reused"] == 2
        until(lambda: mesh["old"].job("two")["status"] == "completed", WITHIN_S)

        ground.run(Job(command=ECHO, publish="p"), "three")
        ground.run(Job(command=ECHO, publish="p", reuse="three"), "four")
        assert ground.job("four")["reused"] == 0

        with pytest.raises(MeshError, match="reuse"):
            mesh["old"].run(Job(command=ECHO, reuse="one"))
        assert "unknown-message" not in mesh.logs() and "bad-message" not in mesh.logs()


def test_a_result_that_0_5_0_made_without_the_name_of_its_input_is_not_reused(tmp_path):
    (tmp_path / "june").write_text("x")
    keys = {"command": ["sh", "-c", "echo $MESHD_INPUT_NAME"], "inputs": ["june"]}
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        mesh.start("ground", "--allow-command", released=True)
        assert mesh["ground"].run(Job(**keys), "one", tmp_path) == [b"\n"]
        mesh.start("ground", "--allow-command", released=False)
        for job, earlier, reused in (("two", "one", 0), ("three", "two", 1)):
            assert mesh["ground"].run(Job(**keys, reuse=earlier), job, tmp_path) == [b"june\n"]
            assert mesh["ground"].job(job)["reused"] == reused
