"""Files between stages and published outputs in a mesh that has a node of release 0.4.0."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

STAGES = """
[stages.make]
command = ["sh", "-c", "echo said; echo file > out/x"]
[stages.read]
command = ["sh", "-c", "cat - upstream-out/*/x || true"]
after = ["make"]
"""
"""A job whose second stage prints its input, and the passed file if it has one."""


def test_a_node_of_0_4_0_runs_stages_as_before_and_lists_each_output_once(tmp_path):
    (tmp_path / "job.toml").write_text(STAGES)
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        mesh.start("ground", "--slots", "0", released=False)
        mesh.start("old", "--allow-command", released=True)
        ground = mesh["ground"]
        assert meshd("connect", mesh.address("old"), home=tmp_path / "ground").code == 0
        ground.run(tmp_path / "job.toml", "bare")
        assert ground.result("bare") == [b"said\n"]
        assert "are discarded" in meshd("job", "logs", "bare", home=tmp_path / "ground").out

        mesh.start("new", "--allow-command", released=False)
        assert meshd("connect", mesh.address("new"), home=tmp_path / "ground").code == 0
        until(lambda: len(ground.nodes()) == 3, WITHIN_S)
        ground.run(tmp_path / "job.toml", "whole")
        assert ground.result("whole") == [b"said\nfile\n"]

        ground.run(Job(command=("echo", "kept"), publish="p", publish_copies=2), "maker")
        assert sorted(file["copy"] for file in ground.files()["files"]) == [1, 2]

        def listed_by_old() -> list[str]:
            found = mesh["old"].files(nodes=["ground", "new"])
            return [] if found["warnings"] else [file["node_name"] for file in found["files"]]

        until(lambda: listed_by_old() == ["new"], WITHIN_S)
        assert "unknown-message" not in mesh.logs() and "bad-message" not in mesh.logs()
