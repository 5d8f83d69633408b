"""Tests of the commands that issue, list and revoke access tokens."""

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from meshd.host.adapters.certificate_authority import CertificateAuthority
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = pytest.mark.long

NODE = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB"
"""A valid node id that belongs to none of the test daemons."""


@pytest.fixture
def acme(tmp_path: Path) -> Path:
    return CertificateAuthority.init(tmp_path / "acme", "acme", ("*",)).folder


def operator(acme: Path, *words: str, via: str = "near") -> Any:
    home = acme.parent / via if words[0] == "revoke" else None
    return meshd("operator", *words, "--operator", str(acme), "--json", home=home)


def fails(run: Any, code: str) -> bool:
    return run.code != 0 and code in run.out + run.err


def test_successors_keep_the_user_and_the_book_keeps_no_secret(acme: Path) -> None:
    first = operator(acme, "admit", "work", "--name", "alice", "--at", "2020-01-01T00:00:00Z").json
    second = operator(acme, "grant", "--user", first["id"], "--max-priority", "5").json
    operator(acme, "admit", "work", "--user", second["id"], "--kind", "wasm", "--slots", "2")
    rows = operator(acme, "show").json["tokens"]
    assert {(row["name"], row["user"]) for row in rows} == {("alice", first["id"])}
    assert [row["state"] for row in rows] == ["expired", "issued", "issued"]
    assert rows[0]["rights"] == ["work"]
    assert first["capability"] not in (acme / "tokens.json").read_text()


def test_a_narrowed_copy_keeps_its_name_and_its_earlier_expiry(acme: Path) -> None:
    token = operator(acme, "admit", "work", "--name", "alice", "--lifetime", "1h").json
    narrow = ("grant", "--narrow", token["capability"])
    copy = operator(acme, *narrow, "--slots", "1").json
    assert copy | {"capability": ""} == token | {"capability": ""}
    assert fails(operator(acme, *narrow, "--name", "bob"), "usage")


def test_a_token_is_issued_even_if_it_cannot_be_recorded(acme: Path) -> None:
    (acme / ".tokens.json.new").mkdir()  # Permissions would not stop root from writing.
    run = operator(acme, "admit", "read")
    assert run.code == 0 and f"{run.json['id']} --unlisted" in run.err


def test_a_revocation_that_is_not_in_force_fails(acme: Path) -> None:
    token = operator(acme, "admit", "read").json
    assert fails(operator(acme, "revoke", "0" * 16), "unknown-token")
    assert fails(operator(acme, "revoke", ""), "unknown-token")
    assert fails(operator(acme, "revoke", token["capability"][:-9]), "bad-capability")
    assert fails(operator(acme, "revoke", token["id"]), "no-daemon")
    assert fails(operator(acme, "admit", "read", "--name", "7"), "usage")
    assert [row["state"] for row in operator(acme, "show").json["tokens"]] == ["issued"]


@pytest.mark.extended
def test_tokens_of_release_0_5_0_are_revoked_and_outlast_its_lists(
    acme: Path, tmp_path: Path
) -> None:
    trust = ("--trust", str(acme / "operator.toml"))
    signer = ("--operator", str(acme))
    with closing(MixedMesh(tmp_path, "0.5.0")) as mesh:

        def revoked() -> set[str]:
            return set().union(*mesh["far"].status()["trust"]["revoked_tokens"].values())

        for name in ("old", "near", "far"):
            node = meshd("id", home=tmp_path / name).out.split()[0]
            operator(acme, "sign", node, "--out", str(tmp_path / name / "node.cert"))
            mesh.start(name, *trust, released=name == "old")
        for name in ("old", "far"):  # So old a relay may withhold revocations.
            assert meshd("connect", mesh.address(name), home=tmp_path / "near").code == 0
        until(lambda: len(mesh["near"].nodes()) == 3, WITHIN_S)
        operator(acme, "sign", NODE, "--out", str(tmp_path / "unused.cert"))
        stale = shutil.copytree(acme, tmp_path / "stale")
        named = operator(acme, "admit", "work", "--name", "alice").json
        earlier = mesh.released("operator", "admit", "manage", *signer)
        copy = operator(acme, "grant", "--narrow", earlier["capability"], "--lifetime", "1s").json

        assert fails(operator(acme, "revoke", "alice", via="old"), "NOT CONFIRMED")
        assert operator(acme, "revoke", "alice").json["not_enforced_by"] == ["old"]
        assert operator(stale, "revoke", copy["capability"]).code == 0
        assert operator(stale, "revoke", "0" * 16, "--unlisted").code == 0
        for _ in range(2):
            mesh.released("operator", "revoke", NODE, *signer, "--home", str(tmp_path / "near"))
        far = (mesh.facts["far"]["id"], "--home", str(tmp_path / "near"))
        with pytest.raises(AssertionError, match="stale-revocations"):
            mesh.released("operator", "revoke", *far, "--operator", str(stale))
        assert operator(acme, "show").json["tokens"][0]["state"] == "revoked"
        until(lambda: revoked() == {named["id"], earlier["id"], "0" * 16}, WITHIN_S)

        assert meshd("down", home=tmp_path / "old").code == 0
        assert meshd("down", home=tmp_path / "near").code == 0
        mesh.start("far", *trust, released=True)
        mesh.start("far", *trust, released=False)
        assert "3 tokens revoked" in meshd("status", home=tmp_path / "far").out


def test_a_second_user_of_the_same_name_gets_a_warning(acme: Path) -> None:
    alice = ("admit", "work", "--name", "alice")
    first = operator(acme, *alice)
    successor = operator(acme, *alice, "--user", first.json["id"])
    assert (first.err, successor.err) == ("", "")
    assert f"--user {first.json['id']}" in operator(acme, *alice).err
