"""Tunnels and the names of served models in a mesh with release 0.3.0."""

from __future__ import annotations

import socket
from contextlib import closing
from itertools import permutations
from pathlib import Path

import pytest

from meshd.daemon.applications.opening_log import OPENINGS_FILE
from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.patience import HUNG_S, until
from tests.released.mixed_mesh import MixedMesh

pytestmark = pytest.mark.long


def test_tunnels_work_both_ways_and_a_name_means_one_model(tmp_path: Path) -> None:
    with (
        closing(MixedMesh(tmp_path, "0.3.0")) as mesh,
        socket.create_server(("127.0.0.1", 0)) as server,
    ):
        for name in ("old", "new"):
            mesh.start(name, released=name == "old")
            run = meshd("serve", str(DIGITS / "digits.onnx"), home=tmp_path / name)
            assert run.code == 0, run.err
        mesh.client("new").post("/v1/connect", address=mesh.address("old"))

        def keepers() -> list[list[str]]:
            return [[m["keeper"] for m in mesh.client(n).get("/v1/served")] for n in mesh.facts]

        until(lambda: keepers() in ([["old"]] * 2, [["new"]] * 2), 60)

        server.settimeout(HUNG_S)
        port = server.getsockname()[1]
        for near, far in permutations(mesh.facts):
            assert meshd("expose", str(port), home=tmp_path / far).code == 0
            run = meshd("forward", "--detach", f"0:{far}:{port}", "--json", home=tmp_path / near)
            assert run.code == 0, run.err
            (saved,) = mesh.client(near).get("/v1/tunnels/saved")
            address = "127.0.0.1", int(saved["address"].rpartition(":")[2])
            with socket.create_connection(address, HUNG_S) as client:
                client.sendall(b"?")
                with server.accept()[0] as accepted:
                    assert accepted.recv(2) == b"?"
                    accepted.sendall(b"!")
                assert client.recv(2) == b"!"
        assert (tmp_path / "new" / OPENINGS_FILE).exists()
        assert "Traceback" not in mesh.logs()
        assert "unknown-message" not in mesh.logs()
