"""A job with an option that release 0.5.0 added avoids nodes of 0.4.0, or is refused by name."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job, Placement
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.cli.image_support import runs_images
from tests.host.images.image_builder import Image, busybox_layer, needs, write_archive
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.linux, needs("busybox")]

OPTIONS = {"user": 7, "entrypoint": "env", "shm_mb": 99, "network": "none"}
"""A value for each of the keys."""


def test_each_option_avoids_a_node_of_0_4_0(tmp_path: Path) -> None:
    image = write_archive(tmp_path / "app.tar", Image([busybox_layer()], {"Cmd": ["/bin/true"]}))
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        for name in ("old", "new"):
            mesh.start(name, "--allow-command", released=name == "old")
        new = mesh["new"]
        if not runs_images(new):
            pytest.skip("this machine cannot run images")
        assert meshd("connect", mesh.address("old"), home=tmp_path / "new").code == 0
        until(lambda: sum(bool(node["slots"]) for node in new.nodes()) == 2, WITHIN_S)
        on_old = Placement(nodes=("old",))
        assert new.result(new.wait(new.submit(Job(image=image, placement=on_old)))["job"]) == [b""]
        for key, value in OPTIONS.items():
            keys = {"image": image, "command": ["id", "-u"], key: value}
            with pytest.raises(MeshError, match=f"old: its release of meshd lacks job.{key}"):
                new.submit(Job(**keys, placement=on_old))
            with pytest.raises(MeshError, match=f"old cannot run this .* lacks job.{key}"):
                new.start_standing("sizes", Job(**keys), "*", ["old"])
            with pytest.raises(MeshError, match=f"unknown field `{key}`"):
                mesh["old"].submit(Job(**keys))
            job = new.submit(Job(**keys, shards=6, sink="old"))
            assert "old" not in new.wait(job)["guardians"]
            shards = mesh.client("new").get(f"/v1/jobs/{job}")["shard_list"]
            assert {shard["holder_name"] for shard in shards} == {"new"}
            assert mesh["old"].result(job) == [b"7\n" if key == "user" else b"0\n"] * 6
        assert "bad-message" not in mesh.logs()
