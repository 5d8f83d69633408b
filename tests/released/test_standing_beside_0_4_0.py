"""Standing jobs between this release and 0.4.0, in both directions."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_each_release_runs_the_standing_job_of_the_other(tmp_path: Path) -> None:
    job = Job(command=["cat"])
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        for name in ("new", "old"):
            mesh.start(name, "--allow-command", released=name == "old")
        assert meshd("connect", mesh.address("old"), home=tmp_path / "new").code == 0
        for at, on in (("new", "old"), ("old", "new")):
            until(lambda at=at: sum(bool(n["slots"]) for n in mesh[at].nodes()) == 2, WITHIN_S)
            mesh[at].start_standing("copy", job, "*", [on])
            mesh[on].publish("picture", on.encode())
            result = next(mesh[at].follow("copy"))
            assert (result["data"], result.get("version")) == (on.encode(), None)
        for name, option in (("tidy", "remove_files"), ("copy", "replace")):
            with pytest.raises(MeshError, match=r"old cannot run this standing job: .* 0\.5\.0"):
                mesh["new"].start_standing(name, job, "*", ["old"], **{option: True})
        assert "bad-message" not in mesh.logs()
