"""Sends a job, a letter and a tunnel between two daemons, and searches recordings for them."""

import socket
from pathlib import Path

import msgspec

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.node.recording import read
from tests.cli.conftest import meshd
from tests.patience import HUNG_S, until

SECRETS = ("command", "input", "output", "letter", "request", "response")
"""The things that are sent. The plain text of each is `secret(name)`."""


def secret(name: str) -> bytes:
    return f"confidential-{name}".encode()


def reaches(home: Path, name: str) -> bool:
    return any(row["name"] == name and row["reachable"] for row in Mesh(home).nodes())


def send_secrets(here: Path, there: Path) -> None:
    """Send everything in `SECRETS` between two daemons, each of which is named like its home."""
    until(lambda: reaches(here, there.name) and reaches(there, here.name), HUNG_S)
    _run_job(here, there)
    Mesh(here).send(there.name, secret("letter"))
    assert [letter.body for letter in Mesh(there).read()] == [secret("letter")]
    _use_tunnel(here, there)


def _run_job(here: Path, there: Path) -> None:
    """Run a job whose only guardian is its submitter, because guardians are told the whole job."""
    data = secret("input") * 10_000  # so large that it is fetched in several pieces
    script = f"test $(wc -c) = {len(data)} && printf %s-output confidential # confidential-command"
    shard = {"command": ["sh", "-c", script], "input": Client(here).put_blob(data)}
    spec = {"name": "j", "kind": "command", "shards": [shard], "guardians": 1}
    Client(here).post("/v1/jobs", spec=spec | {"placement": {"nodes": [there.name]}}, id="j")
    assert Mesh(here).wait("j")["status"] == "completed"
    assert Mesh(here).result("j") == [secret("output")]


def _use_tunnel(here: Path, there: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HUNG_S)
        port = server.getsockname()[1]
        assert meshd("tunnel", "expose", str(port), home=there).code == 0
        wanted = f"0:{there.name}:{port}"
        (forward,) = meshd("tunnel", "forward", "--detach", wanted, "--json", home=here).json
        entry = "127.0.0.1", forward["address"].split(":")[1]
        with socket.create_connection(entry, HUNG_S) as client:
            client.sendall(secret("request"))
            with server.accept()[0] as accepted:
                accepted.settimeout(HUNG_S)
                assert accepted.recv(99) == secret("request")
                accepted.sendall(secret("response"))
                assert client.recv(99) == secret("response")


def secrets_in(recording: Path) -> tuple[str, ...]:
    """Return the names of the secrets that occur anywhere in the decompressed recording."""
    data = b"".join(map(msgspec.msgpack.encode, read(recording.read_bytes())))
    return tuple(name for name in SECRETS if secret(name) in data)
