"""Tunnels and the names of served models in a mesh with release 0.3.0."""

from __future__ import annotations

import json
import socket
from contextlib import closing
from pathlib import Path

import pytest

from meshd.apps.serving.model_names import MODELS_FILE
from meshd.daemon.applications.opening_log import OPENINGS_FILE
from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.patience import HUNG_S, until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

IDS = {"ours": (1 << 62) - 1, "theirs": 0}
"""The ids of the new daemon's models, one above and one below any that 0.3.0 chooses."""


def test_a_name_means_one_model_and_tunnels_work_both_ways(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for name in ("old", "new"):
            mesh.start(name, released=name == "old")
            for model in IDS:
                words = "serve", str(DIGITS / "digits.onnx"), "--name", model, "--no-wait"
                run = meshd(*words, home=tmp_path / name)
                assert run.code == 0, run.err
        set_ids(tmp_path / "new" / MODELS_FILE)
        mesh.start("new", released=False)
        mesh.client("new").post("/v1/connect", address=mesh.address("old"))

        def served_at(node: str) -> list[tuple[str, str]]:
            return [(each["name"], each["keeper"]) for each in mesh.client(node).get("/v1/served")]

        wanted = [("ours", "new"), ("theirs", "old")]
        until(lambda: served_at("old") == served_at("new") == wanted, 60)
        assert mesh.client("new").get("/v1/served/theirs")["code"] == "name-conflict"

        check_tunnel(mesh, "old", "new")
        check_tunnel(mesh, "new", "old")
        assert (tmp_path / "new" / OPENINGS_FILE).exists()
        assert "Traceback" not in mesh.logs()
        assert "unknown-message" not in mesh.logs()


def set_ids(path: Path) -> None:
    deployments = json.loads(path.read_bytes())
    for deployment in deployments:
        deployment["spec"][0] = IDS[deployment["spec"][1]]
    path.write_text(json.dumps(deployments))


def check_tunnel(mesh: MixedMesh, near: str, far: str) -> None:
    """Exchange a byte in each direction through a new forward."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HUNG_S)
        port = server.getsockname()[1]
        assert meshd("expose", str(port), home=mesh.folder / far).code == 0
        run = meshd("forward", "--detach", f"0:{far}:{port}", home=mesh.folder / near)
        assert run.code == 0, run.err
        (saved,) = mesh.client(near).get("/v1/tunnels/saved")
        address = "127.0.0.1", int(saved["address"].rpartition(":")[2])
        with socket.create_connection(address, HUNG_S) as client:
            client.sendall(b"?")
            with server.accept()[0] as accepted:
                assert accepted.recv(2) == b"?"
                accepted.sendall(b"!")
            assert client.recv(2) == b"!"
