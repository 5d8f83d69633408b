"""Tests `meshd model` and `meshd tunnel` from the command line."""

import csv
import io
import json
import signal
import socket
import subprocess
from pathlib import Path

import numpy as np
import pytest

from meshd.examples import DIGITS
from tests import patience
from tests.cli.conftest import MESHD, Homes, meshd
from tests.cli.refused_commands import assert_refused

pytestmark = pytest.mark.long

MODEL = str(DIGITS / "digits.onnx")
"""The path of the example digit classifier."""

IMAGES = np.load(DIGITS / "images.npy")[:5]
"""Five sample images for the digit classifier."""

LABELS = np.load(DIGITS / "labels.npy")[:5].tolist()
"""The correct digit for each of `IMAGES`."""


def piped(data: bytes, home: Path) -> list[int]:
    command = [*MESHD, "model", "infer", "digits", "--stream", "--json", "--home", str(home)]
    run = subprocess.run(command, input=data, capture_output=True, timeout=patience.HUNG_S)
    assert run.returncode == 0, run.stderr
    return [json.loads(line)["outputs"]["label"][0] for line in run.stdout.splitlines()]


def check_a_failed_stream_keeps_its_outputs(home: Path, out: Path) -> None:
    """Stream a frame, a frame that the model rejects, a frame of two rows, and a broken line."""
    lines = f"{IMAGES[0].tolist()}\n[1, 2, 3]\n{IMAGES[1:3].tolist()}\n[1, oops\n"
    command = [*MESHD, "model", "infer", "digits", "--stream", "-o", str(out), "--home", str(home)]
    run = subprocess.run(
        command, input=lines.encode(), capture_output=True, timeout=patience.HUNG_S
    )
    assert run.returncode == 2, run.stderr
    rows = list(csv.DictReader(out.read_text().splitlines()))
    assert [int(row["frame"]) for row in rows] == [0, 2, 2]
    assert [int(row["label"]) for row in rows] == LABELS[:3]


@pytest.mark.extended
def test_a_model_is_served_asked_in_every_way_and_stopped(mesh: Homes, tmp_path: Path) -> None:
    alice = mesh["alice"]
    frames = tmp_path / "frames.npy"
    out = tmp_path / "out.json"
    np.save(frames, IMAGES)
    assert (
        meshd("model", "serve", MODEL, "--on", "carol", home=alice).out
        == "digits is served on carol\n"
    )
    try:
        whole = meshd("model", "infer", "digits", "--input", str(frames), "--json", home=alice)
        assert whole.json["outputs"]["label"] == LABELS
        rows = meshd(
            "model",
            "infer",
            "digits",
            "--input",
            str(frames),
            "--stream",
            "-o",
            str(out),
            home=alice,
        )
        assert "5 frames answered" in rows.err and json.loads(out.read_text())["label"] == LABELS
        check_a_failed_stream_keeps_its_outputs(alice, tmp_path / "partial.csv")
        arrays = io.BytesIO()
        for image in IMAGES:
            np.save(arrays, image)
        assert piped(arrays.getvalue(), alice) == LABELS
        lines = "\ufeff" + "".join(f"{image.tolist()}\r\n\r\n" for image in IMAGES)
        assert piped(lines.encode(), alice) == LABELS
        assert "carol  serving  ready" in meshd("service", "show", "digits", home=alice).out
        assert "digits" in meshd("service", "ls", home=alice).out
        assert_refused(
            meshd("model", "infer", "digits", "--input", MODEL, home=alice), 2, "bad-input"
        )
        assert_refused(meshd("model", "infer", "digits", "--prompt", "hi", home=alice), 2, "usage")
        assert_refused(meshd("model", "serve", MODEL, home=alice), 1, "service-exists")
    finally:
        assert meshd("model", "stop", "digits", home=alice).code == 0
    assert_refused(meshd("model", "infer", "digits", "--stream", home=alice), 4, "unknown-model")
    assert_refused(
        meshd("model", "serve", "no such model", "--name", "x", home=alice), 2, "missing-file"
    )


def test_a_forward_carries_a_connection_over_a_relay_until_ctrl_c(mesh: Homes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
        assert port in meshd("tunnel", "expose", port, "--to", "alice", home=mesh["carol"]).out
        command = [
            *MESHD,
            "tunnel",
            "forward",
            f"0:carol:{port}",
            "--json",
            "--home",
            str(mesh["alice"]),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as forward:
            try:
                local = int(json.loads(forward.stdout.readline())["address"].rpartition(":")[2])
                near = socket.create_connection(("127.0.0.1", local), patience.HUNG_S)
                with near, server.accept()[0] as far:
                    far.sendall(b"a server that speaks first")
                    assert near.recv(100) == b"a server that speaks first"
                    forward.send_signal(signal.SIGINT)
                    assert forward.wait(patience.HUNG_S) == 0
                    with pytest.raises(ConnectionResetError):
                        far.recv(1)
            finally:
                forward.kill()
    assert meshd("tunnel", "expose", port, "--remove", "--json", home=mesh["carol"]).json == []
    assert_refused(meshd("tunnel", "forward", "80:carol", home=mesh["alice"]), 2, "bad-port")
