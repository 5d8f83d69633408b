"""The removal of a service of which real daemons of release 0.8.0 are guardians."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from tests.cli.conftest import WITHIN_S
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_an_old_follower_frees_a_service_soon_and_an_old_leader_once_upgraded(tmp_path: Path):
    with closing(MixedMesh(tmp_path, "0.8.0")) as mesh:
        for name in "abc":
            mesh.start(name, "--allow-command", released=name != "c")
        for name, other in ("ab", "ac", "bc"):
            mesh[name].connect(mesh.address(other))
        until(lambda: sum(bool(node["slots"]) for node in mesh["a"].nodes()) == 3, WITHIN_S)
        mesh["a"].start_service("x", Job(command=("echo",)), every_s=600, guardians=3)
        assert mesh["c"].ask_service("x", "hi")["text"] == "hi\n"
        mesh["c"].stop_service("x")
        assert "still takes space at a" in mesh["c"].remove_service("x")["warnings"][0]
        until(lambda: not mesh["b"].services(), WITHIN_S)
        mesh.start("a", "--allow-command", released=False)
        until(lambda: not any(mesh[name].services() for name in "abc"), WITHIN_S)
        for fault in ("unknown-message", "bad-message", "Traceback"):
            assert fault not in mesh.logs()
