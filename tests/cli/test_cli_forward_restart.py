"""Port forwards keep their ports when their daemon restarts."""

import json
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.cli.conftest import MESHD, meshd, up

pytestmark = pytest.mark.long


def test_running_and_saved_forwards_survive_a_restart(tmp_path: Path) -> None:
    up(tmp_path, "--name", "alone")
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        command = [
            *MESHD,
            "tunnel",
            "forward",
            f"0:alone:{port}",
            "--json",
            "--home",
            str(tmp_path),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as running:
            try:
                meshd("tunnel", "expose", str(port), home=tmp_path)
                (saved,) = meshd(
                    "tunnel", "forward", "--detach", f"0:alone:{port}", "--json", home=tmp_path
                ).json
                address = json.loads(running.stdout.readline())["address"]
                meshd("down", home=tmp_path)
                up(tmp_path)
                assert json.loads(running.stdout.readline())["address"] == address
                for each in (address, saved["address"]):
                    with socket.create_connection(("127.0.0.1", each.split(":")[1])) as client:
                        client.sendall(b"x")
                        with server.accept()[0] as accepted:
                            assert accepted.recv(1) == b"x"
                assert saved["address"] in meshd("tunnel", "forward", "--list", home=tmp_path).out
                removed = meshd(
                    "tunnel", "forward", "--remove", saved["address"], "--json", home=tmp_path
                )
                assert removed.json == []
                assert (
                    meshd("tunnel", "expose", str(port), "--remove", "--to", "", home=tmp_path).code
                    == 2
                )
            finally:
                running.send_signal(signal.SIGTERM)
                meshd("down", home=tmp_path)
