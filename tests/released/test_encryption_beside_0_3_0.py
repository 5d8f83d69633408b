"""End-to-end encryption in a mesh with real daemons of release 0.3.0, which cannot encrypt."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest

from meshd.client import Job
from tests.cli.conftest import meshd
from tests.node.recording.relayed_secrets import SECRETS, reaches, secrets_in, send_secrets
from tests.patience import HUNG_S, until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    with closing(MixedMesh(tmp_path, "0.3.0")) as mixed:
        yield mixed
        assert "Traceback" not in mixed.logs() and "bad-message" not in mixed.logs()


def line(mesh: MixedMesh, released: str, *flags_of_a: str) -> None:
    """Start a - relay - b, of which one is of the release and the relay makes a recording."""
    record = "--record", str(mesh.folder / "relay.rec")
    for name, flags in (("a", flags_of_a), ("relay", record), ("b", ())):
        mesh.start(name, "--allow-command", *flags, released=name == released)
    for end in "ab":
        mesh.client(end).post("/v1/connect", address=mesh.address("relay"))
    until(lambda: reaches(mesh.folder / "a", "b") and reaches(mesh.folder / "b", "a"), HUNG_S)


def recorded_secrets(mesh: MixedMesh) -> tuple[str, ...]:
    assert meshd("down", home=mesh.folder / "relay").code == 0
    return secrets_in(mesh.folder / "relay.rec")


def first_failure_of_a_tunnel(mesh: MixedMesh, node: str) -> str:
    """Connect to a forward from a to a node, and return the report of how that has ended."""
    with closing(mesh.client("a").lines_of(f"/v1/tunnels/forward?forwards=0:{node}:80")) as rows:
        port = next(rows)["address"].split(":")[1]
        with socket.socket() as client:
            with suppress(ConnectionResetError):  # The refusal may come before `connect` returns.
                client.connect(("127.0.0.1", int(port)))
            return str(next(row for row in rows if row.get("code")))


def test_an_old_relay_carries_what_it_cannot_read(mesh: MixedMesh) -> None:
    line(mesh, "relay", "--require-encryption")
    send_secrets(mesh.folder / "a", mesh.folder / "b")
    ping = meshd("ping", "relay", "--count", "1", home=mesh.folder / "a")
    assert ping.code and "encryption-required" in ping.out + ping.err
    assert "encryption-required" in first_failure_of_a_tunnel(mesh, "relay")
    assert "cannot encrypt: relay" in meshd("doctor", home=mesh.folder / "a").out
    assert recorded_secrets(mesh) == ()


def test_an_old_end_is_shown_and_gets_plain_text(mesh: MixedMesh) -> None:
    line(mesh, "b")
    home = mesh.folder / "a"
    send_secrets(home, mesh.folder / "b")
    rows = meshd("nodes", home=home).out.splitlines()
    assert [row.split()[0] for row in rows if "unencrypted" in row] == ["b"]
    warning = "warn  encryption: relays can read the payloads to and from these nodes: b;"
    assert warning in meshd("doctor", home=home).out
    assert recorded_secrets(mesh) == SECRETS


def test_a_job_that_requires_encryption_does_without_old_nodes(mesh: MixedMesh) -> None:
    line(mesh, "relay", "--require-encryption")
    job = Job(command=("echo", "confidential-command"), shards=6)
    assert mesh["a"].run(job) == [b"confidential-command\n"] * 6
    assert recorded_secrets(mesh) == ()


def test_letters_in_custody_survive_a_rollback_and_an_upgrade(mesh: MixedMesh) -> None:
    """The receiver stands still, so the relay has each letter when the receiver is replaced."""
    line(mesh, "")
    bodies = {True: b"encrypted for a node that rolls back", False: b"plain before the upgrade"}
    sent = []
    for released, body in bodies.items():
        until(partial(is_known_as, mesh, encrypting=released), HUNG_S)
        pid = mesh.facts.pop("b")["pid"]
        os.kill(pid, signal.SIGSTOP)
        try:
            mesh["a"].send("b", body, wait=False)
            until(lambda: mesh["relay"].status()["held_packets"] > 0, HUNG_S)
        finally:
            os.kill(pid, signal.SIGKILL)
        mesh.start("b", released=released)
        until(lambda: not mesh.client("a").get("/v1/letters"), 120)
        sent.append(body)
        assert [letter.body for letter in mesh["b"].read(count=9)] == sent
        events = meshd("events", home=mesh.folder / "b").out
        assert ("forged-source" in events) == released


def is_known_as(mesh: MixedMesh, *, encrypting: bool) -> bool:
    """Return whether a reaches b, and holds a presence of it with or without encryption."""
    (row,) = (row for row in mesh["a"].nodes() if row["name"] == "b")
    return bool(row["reachable"]) and row["encrypts"] == encrypting
