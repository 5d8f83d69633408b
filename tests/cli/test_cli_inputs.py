"""Tests that a daemon rejects each bad input with a code and a message, and keeps running.

`make test ARGS='-vv -n 0 -k bad_input'` lists the inputs with their codes.
"""

import os
import socket
from collections.abc import Callable
from typing import Any

import pytest
from wasmtime import wat2wasm

from meshd.client.connection import Client
from meshd.daemon.api.socket_path import find_socket
from protocols.errors import MeshError
from tests.cli.conftest import Homes
from tests.patience import until

START = '(func (export "_start")'
"""The opening of a WebAssembly entry function, in the text format."""

OTHER = "12D3KooWAsYgiwNUWonytyTWzQ7DCJKrM3AqqYmVQzjABv6TTUrN"
"""A valid node id that belongs to none of the test daemons."""

ABSENT = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"
"""The CID of a blob that no daemon has."""


def submit(client: Client, **more: Any) -> object:
    spec = {"name": "j", "kind": "command", "shards": [{"command": ["true"]}], **more}
    return client.post("/v1/jobs", spec=spec, id=None)


def send(client: Client, to: str, body: bytes = b"x", **query: str) -> object:
    return client.post_bytes("/v1/letters", {"to": to, **query}, body)


def connect(client: Client, address: str) -> object:
    return client.post("/v1/connect", address=address)


def shards(*stages: int) -> list[dict[str, Any]]:
    return [{"command": ["true"], "takes": [stage]} for stage in stages]


def connect_with_wrong_id(client: Client) -> object:
    facts = client.get("/v1/id")
    return connect(client, facts["addresses"][0].replace(facts["id"], OTHER))


def wasm(client: Client, body: str, pages: int = 1) -> None:
    """Run a WebAssembly module as a job, and raise the error with which the job failed."""
    module = wat2wasm(f'(module {body} (memory (export "memory") {pages}))')
    spec = {"name": "j", "kind": "wasm", "shards": [{}], "limits": {"wall_s": 1.0}}
    job = client.post("/v1/jobs", spec=spec | {"model": client.put_blob(module)}, id=None)["job"]
    until(lambda: client.get(f"/v1/jobs/{job}")["status"] != "running", 60.0)
    detail = client.get(f"/v1/jobs/{job}")
    raise MeshError(detail["code"], detail["message"])


def submit_id_twice(client: Client) -> None:
    for name in ("one", "other"):
        spec = {"name": name, "kind": "wasm", "shards": [{}], "model": client.put_blob(b"\0asm")}
        client.post("/v1/jobs", spec=spec, id="twice")


INPUTS: dict[str, tuple[Callable[[Client], object], str]] = {
    "malformed multiaddr": (lambda c: connect(c, "/ip4/1.2.3/tcp/x"), "bad-address"),
    "id that is not the key's": (connect_with_wrong_id, "id-mismatch"),
    "nobody there": (lambda c: connect(c, f"/ip4/127.0.0.1/tcp/1/p2p/{OTHER}"), "dial-refused"),
    "letter to nobody": (lambda c: send(c, "nobody"), "unknown-node"),
    "lifetime 0": (lambda c: send(c, "dave", lifetime_s="0"), "bad-request"),
    "lifetime 2^64": (lambda c: send(c, "dave", lifetime_s=str(2**64)), "bad-request"),
    "lifetime NaN": (lambda c: send(c, "dave", lifetime_s="nan"), "bad-request"),
    "large letter": (lambda c: send(c, "dave", bytes(300_000)), "letter-too-large"),
    "stages in a circle": (lambda c: submit(c, shards=shards(1, 0)), "bad-job"),
    "missing stage": (lambda c: submit(c, shards=shards(7)), "bad-job"),
    "shard of 10 GB": (lambda c: submit(c, limits={"output_mb": 10_240}), "bad-job"),
    "path traversal": (lambda c: submit(c, files=[{"path": "../x", "cid": ABSENT}]), "bad-job"),
    "absolute path": (lambda c: submit(c, files=[{"path": "/x", "cid": ABSENT}]), "bad-job"),
    "missing blob": (lambda c: submit(c, files=[{"path": "x", "cid": ABSENT}]), "blob-missing"),
    "deadline 0": (lambda c: submit(c, deadline_s=0), "bad-job"),
    "no name of a blob": (lambda c: c.blob("nonsense"), "bad-cid"),
    "no record": (lambda c: c.post("/v1/records", records=["AAAA"]), "bad-record"),
    "endless loop": (lambda c: wasm(c, f"{START} (loop (br 0)))"), "wall-limit"),
    "wasm asks for 4 GiB": (lambda c: wasm(c, f"{START})", 65_536), "memory-limit"),
    "unknown import": (lambda c: wasm(c, '(import "x" "y" (func))'), "unknown-import"),
    "one id for two jobs": (submit_id_twice, "job-exists"),
    "unknown key": (lambda c: c.post("/v1/ping", node="dave", pong=1), "bad-request"),
}
"""Bad requests by description, each with the error code that it must produce."""


@pytest.mark.long
@pytest.mark.parametrize("name", INPUTS, ids=lambda name: f"{name}: {INPUTS[name][1]}")
def test_a_bad_input_has_a_code(daemons: Homes, name: str) -> None:
    call, code = INPUTS[name]
    client = Client(daemons["dave"])
    with pytest.raises(MeshError) as refused:
        call(client)
    assert refused.value.code == code and len(refused.value.message) > 10
    assert client.get("/v1/status")["name"] == "dave"


@pytest.mark.linux("prlimit of another process")
def test_a_daemon_without_file_descriptors_logs_one_line(daemons: Homes) -> None:
    """The daemon must not log a traceback for each connection that it cannot accept."""
    resource = pytest.importorskip("resource")
    home = daemons["dave"]
    pid = daemons.facts["dave"]["pid"]
    log = home / "daemon.log"
    before = log.stat().st_size
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    used = len(os.listdir(f"/proc/{pid}/fd"))  # noqa: PTH208 - not a folder of ours
    connections = []
    try:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (used + 5, limits[1]))
        for _ in range(40):  # more than fit, even if earlier clients disconnect now
            connections.append(socket.socket(socket.AF_UNIX))
            connections[-1].connect(str(find_socket(home)))
        until(lambda: "[no-files]" in log.read_text()[before:], 20.0)
    finally:
        for connection in connections:
            connection.close()
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    assert Client(home).get("/v1/status")["name"] == "dave"
    text = log.read_text()[before:]
    assert "Traceback" not in text
    assert text.count("[no-files]") == 1
