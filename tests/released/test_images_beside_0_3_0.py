"""A node of release 0.3.0 relays an image's layers, but neither runs nor guards its job."""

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


def test_a_job_with_an_image_passes_a_node_of_0_3_0(tmp_path: Path) -> None:
    image = write_archive(tmp_path / "app.tar", Image([busybox_layer()], {"Cmd": ["/bin/echo"]}))
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        mesh.start("ground", released=False)
        for name in ("old", "camera"):
            mesh.start(name, "--allow-command", released=name == "old")
        if not runs_images(mesh["camera"]):
            pytest.skip("this machine cannot run images")
        for name in ("ground", "camera"):
            assert meshd("connect", mesh.address("old"), home=tmp_path / name).code == 0
        until(lambda: sum(bool(node["slots"]) for node in mesh["ground"].nodes()) == 3, WITHIN_S)
        with pytest.raises(MeshError, match=r"old: its release of meshd lacks job\.image"):
            mesh["ground"].submit(Job(image=image, placement=Placement(nodes=("old",))))
        with pytest.raises(MeshError, match="unknown field `image`"):
            mesh["old"].submit(Job(image=image))
        job = mesh["ground"].submit(Job(image=image, shards=3, sink="old", guardians=3))
        assert "old" not in mesh["ground"].wait(job)["guardians"]
        shards = mesh.client("ground").get(f"/v1/jobs/{job}")["shard_list"]
        assert {shard["holder_name"] for shard in shards} == {"camera"}
        assert mesh["old"].result(job) == [b"\n"] * 3
        assert "bad-message" not in mesh.logs()
