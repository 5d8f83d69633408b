"""Resident programs in a mesh with release 0.8.0, and in a home that it opens."""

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


def test_the_release_is_refused_by_name_and_starts_no_stored_program(tmp_path: Path) -> None:
    starts = tmp_path / "starts"
    starts.touch()
    command = ["sh", "-c", f"printf x >>{starts}; exec sleep 600"]
    with closing(MixedMesh(tmp_path, "0.8.0")) as mesh:
        for name in ("new", "old"):
            mesh.start(name, "--allow-command", released=name == "old")
        assert meshd("connect", mesh.address("old"), home=tmp_path / "new").code == 0
        until(lambda: sum(bool(node["slots"]) for node in mesh["new"].nodes()) == 2, WITHIN_S)
        with pytest.raises(MeshError, match=r"old cannot run this resident program: .* 0\.9\.0"):
            mesh["new"].start_resident("mark", command, on=["*"])
        mesh["new"].start_resident("mark", command, on=["new"])
        until(lambda: starts.read_text() == "x", WITHIN_S)

        mesh.start("new", "--allow-command", released=True)
        mesh["new"].publish("mark", b"a file that a standing job would take")
        assert mesh["new"].run(Job(command=["echo", "ok"], guardians=1)) == [b"ok\n"]
        listed = mesh.released("standing", "ls", "--home", str(tmp_path / "new"))
        assert "mark" not in str(listed) and starts.read_text() == "x"

        mesh.start("new", "--allow-command", released=False)
        until(lambda: starts.read_text() == "xx", WITHIN_S)
        assert mesh["new"].resident("mark")["nodes"][0]["restarts"] == 0
        assert "bad-message" not in mesh.logs() and "row-set-aside" not in mesh.logs()
