"""A real daemon of release 0.10.0 is named as too old and gets no work, but it still relays."""

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job, MeshError, Placement
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh
from tests.released.mixed_services import working

pytestmark = [pytest.mark.long, pytest.mark.extended]

TROUBLE = ("Traceback", "bad-", "unknown-message", "row-set-aside")


def test_it_relays_and_receives_letters_but_gets_no_work(tmp_path: Path) -> None:
    """The old daemon is the only path between two new ones, and has the most slots."""
    with closing(MixedMesh(tmp_path, "0.10.0")) as mesh:
        mesh.start("old", "--allow-command", "--slots=8", released=True)
        for name in ("near", "far"):
            mesh.start(name, "--allow-command", "--slots=1", released=False)
            mesh[name].connect(mesh.address("old"))
        until(lambda: all(working(mesh, name) == 3 for name in mesh.facts), WITHIN_S)
        near = mesh["near"]

        for command, words in (("nodes", "must be upgraded"), ("doctor", "older than 0.11.0")):
            lines = meshd(command, home=tmp_path / "near").out.splitlines()
            (line,) = (each for each in lines if words in each)
            assert "old" in line.replace(";", " ").split()
        assert [row["name"] for row in near.nodes() if row["too_old"]] == ["old"]

        where = ("sh", "-c", "sleep 1; printenv MESHD_WORKER_NODE")
        assert set(near.run(Job(command=where, shards=6), "wide")) <= {b"near\n", b"far\n"}
        assert mesh["old"].jobs() == []
        assert near.run(Job(command=where, placement=Placement(nodes=("far",)))) == [b"far\n"]
        with pytest.raises(MeshError, match="upgrade"):
            near.submit(Job(command=where, placement=Placement(nodes=("old",))))
        with pytest.raises(MeshError, match="upgrade"):
            near.start_resident("idle", ["sleep", "600"], on=["old"])

        for name in ("old", "far"):
            near.send(name, b"hello")
            assert [letter.body for letter in mesh[name].read()] == [b"hello"]
        assert [word for word in TROUBLE if word in mesh.logs()] == []
