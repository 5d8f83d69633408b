"""Tests what the recordings of real daemons hold of the payloads that pass through them."""

from pathlib import Path

import pytest

from meshd.client.connection import Client
from meshd.host.adapters.identity import verify
from sim.replay import replay_recording
from tests.cli.conftest import meshd, up
from tests.node.recording.relayed_secrets import SECRETS, secrets_in, send_secrets

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_a_relay_records_no_plain_text_and_every_recording_replays(tmp_path: Path) -> None:
    homes = a, relay, b = [tmp_path / name for name in ("a", "relay", "b")]
    try:
        for home in homes:
            flags = "--name", home.name, "--record", f"{home}.rec", "--allow-command"
            up(home, *flags)
        address = Client(relay).get("/v1/id")["addresses"][0]
        for end in (a, b):
            Client(end).post("/v1/connect", address=address)
        send_secrets(a, b)
        assert "ok    encryption" in meshd("doctor", home=a).out
        assert "unencrypted" not in meshd("nodes", home=a).out
    finally:
        for home in homes:
            meshd("down", home=home)
    recordings = [home.with_suffix(".rec") for home in homes]
    assert [secrets_in(recording) for recording in recordings] == [SECRETS, (), SECRETS]
    assert recordings[1].stat().st_size > 100_000  # the job's input has passed through
    for recording in recordings:
        assert replay_recording(recording.read_bytes(), verify).difference is None
