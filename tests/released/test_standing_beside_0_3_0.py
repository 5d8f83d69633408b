"""A node of release 0.3.0 relays a standing job, is refused as its member, and ignores urgency."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job, Placement
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

URGENT = ["sh", "-c", "touch out/.urgent; echo fire"]


def test_standing_jobs_and_urgent_results_pass_a_node_of_0_3_0(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for name in ("ground", "old", "camera"):
            mesh.start(name, "--allow-command", released=name == "old")
        for name in ("ground", "camera"):
            assert meshd("connect", mesh.address("old"), home=tmp_path / name).code == 0
        for name in ("ground", "old"):
            until(lambda at=name: sum(bool(n["slots"]) for n in mesh[at].nodes()) == 3, WITHIN_S)
        with pytest.raises(MeshError, match="old cannot run this standing job: its release"):
            mesh["ground"].start_standing("fires", Job(command=URGENT), "*", ["old", "camera"])
        with pytest.raises(MeshError, match="if the daemon runs an earlier release"):
            mesh["old"].start_standing("fires", Job(command=URGENT), "*", ["camera"])
        mesh["ground"].start_standing("fires", Job(command=URGENT), "*", ["camera"])
        mesh["camera"].publish("picture", b"smoke")
        result = next(mesh["ground"].follow("fires"))
        assert (result["data"], result["urgent"]) == (b"fire\n", True)
        job = Job(command=URGENT, sink="old", placement=Placement(nodes=("camera",)))
        for coordinator in ("ground", "old"):
            mesh[coordinator].wait(mesh[coordinator].submit(job, id=f"from-{coordinator}"))
            assert mesh["old"].result(f"from-{coordinator}") == [b"fire\n"]
        assert "bad-message" not in mesh.logs()
