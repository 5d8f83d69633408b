"""The check of a pattern in a mesh that has a node of release 0.5.0."""

from __future__ import annotations

from contextlib import closing

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_the_outputs_on_a_node_of_0_5_0_are_checked_and_it_runs_a_job_with_warnings(
    tmp_path, caplog
):
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:
        mesh.start("ground", "--slots", "0", released=False)
        mesh.start("old", "--allow-command", released=True)
        ground = mesh["ground"]
        old = mesh["old"]
        assert meshd("connect", mesh.address("old"), home=tmp_path / "ground").code == 0
        until(lambda: len(ground.nodes()) == 2, WITHIN_S)
        ground.run(Job(command=("echo", "{shard}"), shards=2, publish="p"), "cut")
        old.unpublish("p/*/shard-0000.out")
        with pytest.raises(MeshError) as refusal:
            ground.run(Job(command=("cat",), published="p/cut*"))
        assert refusal.value.code == "outputs-missing"
        rest = Job(command=("cat",), published="p/cut*", partial=True)
        assert ground.run(rest, "rest") == [b"1\n"]
        assert "1 removed" in ground.job("rest")["warnings"][0]

        old.run(Job(command=("cat",), published="p", publish="q"), "unchecked")
        assert "this daemon's release cannot check" in caplog.text
        assert old.job("unchecked")["shard_list"][0]["input"].startswith("old:p/cut")
        assert meshd("job", "result", "unchecked", home=tmp_path / "old").out.split()[-1] == "old"
        assert "unknown-message" not in mesh.logs() and "bad-message" not in mesh.logs()
