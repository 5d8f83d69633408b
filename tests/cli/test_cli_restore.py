"""Tests that `meshd up` and `meshd doctor` report what did not come back after a restart."""

import shutil
import socket
from pathlib import Path

import pytest

from meshd.examples import DIGITS
from tests.cli.conftest import meshd, up

pytestmark = pytest.mark.long


def failed_checks(home: Path) -> set[str]:
    findings = meshd("doctor", "--json", home=home).json
    return {each["what"] for each in findings if each["state"] == "failed"} - {"model"}


def test_a_lost_model_endpoint_and_allowlist_are_reported_until_mended(tmp_path: Path) -> None:
    home = tmp_path / "home"
    up(home)
    try:
        assert (
            meshd("model", "serve", str(DIGITS / "digits.onnx"), "--no-wait", home=home).code == 0
        )
        address = meshd("model", "endpoint", "--port", "0", "--json", home=home).json["base_url"]
        assert meshd("down", home=home).code == 0
        shutil.rmtree(home / "blobs")
        (home / "exposed.json").write_text("[{")
        port = int(address.removesuffix("/v1").rpartition(":")[2])
        with socket.create_server(("127.0.0.1", port)):
            started = meshd("up", "-d", home=home)
            assert started.code == 0
            for subject in ("models are gone: digits", "endpoint.json", "exposed.json"):
                assert subject in started.err
            assert failed_checks(home) == {"blob-missing", "cannot-listen", "unreadable-file"}
            assert "digits is not served" in meshd("doctor", home=home).out
            for command in ("model stop digits", "model endpoint", f"tunnel expose {port}"):
                assert meshd(*command.split(), home=home).code == 0
        assert not failed_checks(home)
    finally:
        meshd("down", home=home)
