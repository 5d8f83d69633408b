"""Tests that every control API request over TCP needs a capability that allows it."""

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.cli.conftest import meshd
from tests.cli.refused_commands import assert_refused
from tests.free_ports import free_port

pytestmark = pytest.mark.long


def admit(operator: Path, permission: str, *more: str) -> str:
    run = meshd("operator", "admit", permission, "--operator", str(operator), *more, "--json")
    assert run.code == 0, run
    return str(run.json["capability"])


@pytest.fixture(scope="module")
def acme(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("operators") / "acme"
    assert meshd("operator", "init", str(folder)).code == 0
    return folder


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory, acme: Path) -> Iterator[str]:
    """Start a daemon certified by the operator acme, and yield the TCP address of its API."""
    home = tmp_path_factory.mktemp("homes") / "erin"
    address = f"127.0.0.1:{free_port()}"
    trust = ("--trust", str(acme / "operator.toml"))
    refused = meshd("up", *trust, home=home)  # it has a key now, and no certificate
    node = refused.err.partition("meshd operator sign ")[2].split()[0]
    certificate = ("--operator", str(acme), "--out", str(home / "node.cert"))
    assert meshd("operator", "sign", node, *certificate).code == 0
    run = meshd("up", "-d", "--name", "erin", *trust, "--api", address, home=home)
    assert run.code == 0, run
    yield address
    assert meshd("down", home=home).code == 0


def test_a_read_capability_reads_and_changes_nothing(shared: str, acme: Path) -> None:
    reader = {"MESHD_DAEMON": shared, "MESHD_CAPABILITY": admit(acme, "read")}
    assert meshd("status", "--json", **reader).json["name"] == "erin"
    assert_refused(meshd("drain", **reader), 1, "capability-refused")
    assert_refused(meshd("letter", "send", "erin", "x", **reader), 1, "capability-refused")


def test_a_manage_capability_reads_and_changes(shared: str, acme: Path) -> None:
    manager = {"MESHD_DAEMON": shared, "MESHD_CAPABILITY": admit(acme, "manage")}
    assert meshd("status", **manager).code == 0
    assert meshd("letter", "send", "erin", "hello", "--port", "p", **manager).code == 0
    assert meshd("letter", "recv", "--port", "p", "--count", "1", **manager).out.endswith("hello\n")


def test_other_clients_are_refused(shared: str, acme: Path, tmp_path: Path) -> None:
    assert_refused(meshd("status", MESHD_DAEMON=shared), 1, "no-capability")
    assert meshd("operator", "init", str(tmp_path / "rival")).code == 0
    work = meshd("operator", "grant", "--operator", str(acme)).out.strip()
    for token, code in {
        admit(tmp_path / "rival", "manage"): "bad-capability",
        "nonsense": "bad-capability",
        work: "capability-refused",  # for jobs over libp2p
        admit(acme, "read", "--at", "2026-01-01T00:00:00Z"): "capability-refused",  # expired
    }.items():
        run = meshd("status", MESHD_DAEMON=shared, MESHD_CAPABILITY=token)
        assert_refused(run, 1, code)


def test_an_api_that_cannot_be_shared_is_refused(acme: Path, tmp_path: Path) -> None:
    trust = ("--trust", str(acme / "operator.toml"))
    assert "TLS proxy" in meshd("up", "--api", "192.0.2.1:9470", *trust, home=tmp_path).err
    assert_refused(meshd("status", MESHD_DAEMON="there"), 2, "bad-config")
    absent = meshd("status", MESHD_DAEMON="127.0.0.1:1")
    assert_refused(absent, 3, "no-daemon")


def test_an_infer_capability_allows_the_routes_of_openai_alone(shared: str, acme: Path) -> None:
    def status(right: str, method: str, path: str, **headers: str) -> int:
        with closing(HTTPConnection(shared)) as connection:
            headers["authorization"] = f"Bearer {tokens[right]}"
            body = '{"model": "none", "messages": [{"role": "user", "content": "hi"}]}'
            connection.request(method, path, body if method == "POST" else None, headers)
            return connection.getresponse().status

    tokens = {right: admit(acme, right) for right in ("infer", "read", "manage")}
    assert [status(right, "GET", "/v1/models") for right in tokens] == [200, 200, 200]
    assert [status(right, "POST", "/v1/chat/completions") for right in tokens] == [404, 403, 404]
    others = (("GET", "/v1/status"), ("GET", "/v1/served"), ("POST", "/v1/served/m/frames"))
    assert {status("infer", *route) for route in others} == {403}
    assert status("infer", "GET", "/v1/models", host="a.example") == 403
    assert status("infer", "GET", "/v1/models", origin="http://a.example") == 403
    assert {status("manage", "POST", f"/v1/{path}") for path in ("endpoint", "tunnels/proxy")} == {
        404
    }
