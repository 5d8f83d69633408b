"""Tests that `meshd operator revoke` takes a node's name or site, and never guesses."""

from pathlib import Path

import pytest

from meshd.cli.revoke import revoke
from meshd.client.connection import Client
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.token_book import IssuedToken, record_tokens
from protocols.errors import MeshError
from tests.cli.conftest import meshd, up

pytestmark = pytest.mark.long

NO_CERTIFICATES = {"revoked": {}, "certificates": [], "revocations": {}}

STATUS = {"mission_time": "2026-01-01T12:00:00Z"}


@pytest.fixture
def acme(tmp_path: Path) -> Path:
    return CertificateAuthority.init(tmp_path / "acme", "acme", ("ONE-*",)).folder


def sign(acme: Path, home: str, *flags: str) -> str:
    node = meshd("id", home=acme.parent / home).out.split()[0]
    out = str(acme.parent / home / "node.cert")
    assert meshd("operator", "sign", node, *flags, "--out", out, "--operator", str(acme)).code == 0
    return node


def revoked(acme: Path) -> list[str]:
    return [each.node for each in CertificateAuthority.open(acme).book.certificates if each.revoked]


def refusal(acme: Path, name: str) -> str:
    with pytest.raises(MeshError) as refused:
        revoke([name], acme, home=acme.parent / "nobody")
    return refused.value.code


def test_a_site_needs_no_daemon_and_a_second_run_spares_the_replacement(acme: Path) -> None:
    old = sign(acme, "old", "--site", "ONE-1")
    revoke(["one-1"], acme, home=acme.parent / "nobody")
    sign(acme, "new", "--site", "ONE-1")
    assert refusal(acme, "one-1") == "ambiguous-node"
    assert revoked(acme) == [old]


def test_a_name_revokes_a_node_only_if_nothing_else_has_it(acme: Path, monkeypatch) -> None:
    names = ("bob", "twin", "twin", "alice")
    nodes = {sign(acme, str(number)): name for number, name in enumerate(names)} | {"x": "foreign"}
    rows = [{"node": node, "name": name, "reachable": True} for node, name in nodes.items()]
    answers = {"/v1/nodes": rows, "/v1/certificates": NO_CERTIFICATES, "/v1/status": STATUS}
    answers |= {f"/v1/certificates/{n}/services": {"services": [], "warnings": []} for n in nodes}
    monkeypatch.setattr(Client, "get", lambda _, path: answers[path])
    record_tokens(acme, [IssuedToken("a" * 16, "alice")])
    assert refusal(acme, "twin") == refusal(acme, "alice") == "ambiguous-node"
    assert refusal(acme, "foreign") == "unknown-certificate"
    assert refusal(acme, "bo") == "unknown-token"
    revoke(["Bob"], acme, home=acme.parent / "nobody")
    assert [nodes[node] for node in revoked(acme)] == ["bob"]


def test_a_revocation_names_the_services_that_it_ends(acme: Path, monkeypatch, capsys) -> None:
    node = sign(acme, "a")
    authority = CertificateAuthority.open(acme)
    revoked = {authority.id: [authority.book.certificates[0].serial]}
    answers = {
        "/v1/nodes": [],
        "/v1/status": STATUS,
        "/v1/certificates": NO_CERTIFICATES | {"revoked": revoked},
        f"/v1/certificates/{node}/services": {"services": ["bank@0a", "plain"], "warnings": []},
    }
    monkeypatch.setattr(Client, "get", lambda _, path: answers[path])
    monkeypatch.setattr("meshd.cli.revoke_certificates.publish_records", lambda *_: None)
    revoke([node], acme, home=acme.parent / "nobody")
    printed = capsys.readouterr().err
    assert "state bank@0a -o saved`, and then `meshd service run bank --state saved`" in printed
    assert "state plain -o saved` on the revoked node" in printed


def test_a_revocation_is_published_in_a_mesh_whose_clock_is_in_the_past(acme: Path) -> None:
    past = "2020-01-01T00:00:00Z"
    sign(acme, "a", "--at", past)
    lost = sign(acme, "lost", "--at", past)
    home = acme.parent / "a"
    command = ("operator", "revoke", lost, "--operator", str(acme))
    up(home, "--trust", str(acme / "operator.toml"), "--epoch", past)
    try:
        done = meshd(*command, home=home)
        assert done.code == 0 and "published" in done.out + done.err
    finally:
        meshd("down", home=home)
