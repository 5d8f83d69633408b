"""Jobs keep their ids and their guardians in a mesh with release 0.3.0, and across a rollback."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

JOB = Job(name="report", command=["sh", "-c", "sleep 1; echo done"], sink="old")


def test_guardians_of_0_3_0_make_a_job_durable_and_know_it_by_its_id(tmp_path):
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for name in ("new", "old", "older"):
            mesh.start(name, "--allow-command", released=name != "new")
        for name in ("old", "older"):
            assert meshd("connect", mesh.address(name), home=tmp_path / "new").code == 0
        until(lambda: sum(bool(node["slots"]) for node in mesh["new"].nodes()) == 3, WITHIN_S)
        assert mesh["new"].submit(JOB, id="nightly", strict=True) == "nightly"
        assert sorted(mesh["new"].wait("nightly")["guardians"]) == ["new", "old", "older"]
        assert mesh["old"].wait("nightly")["job"] == "nightly"
        assert mesh["old"].result("nightly") == [b"done\n"]
        assert mesh["old"].submit(JOB, id="nightly") == "nightly"
        assert mesh.client("old").get("/v1/jobs") == []
        assert "unknown-message" not in mesh.logs()


def test_a_job_with_an_identity_is_found_by_its_id_after_a_rollback_and_an_upgrade(tmp_path):
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        mesh.start("old", "--allow-command", released=False)
        assert mesh["old"].run(JOB, id="nightly") == [b"done\n"]
        for released in (True, False):
            mesh.start("old", "--allow-command", released=released)
            assert mesh["old"].result("nightly") == [b"done\n"]
        assert mesh["old"].job("nightly")["job"] == "nightly"
