"""Tests open mode and `meshd operator`: keys, certificates, revocations and capabilities."""

import stat
from pathlib import Path

import pytest

from meshd.host.adapters.certificate_authority import CertificateAuthority
from tests.cli.conftest import WITHIN_S, Homes, meshd, up
from tests.patience import until

NODE = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB"
"""A valid node id that belongs to none of the test daemons."""


@pytest.fixture
def acme(tmp_path: Path) -> Path:
    run = meshd("operator", "init", str(tmp_path / "acme"), "--satellites", "ONE-*,TWO-1", "--json")
    assert run.code == 0 and run.json["name"] == "acme"
    assert Path(run.json["trust"]).read_text().endswith('satellites = ["ONE-*", "TWO-1"]\n')
    return tmp_path / "acme"


def operator(acme: Path, *arguments: str) -> tuple[int, str, str]:
    run = meshd("operator", *arguments, "--operator", str(acme))
    return run.code, run.out, run.err


@pytest.mark.long
def test_certificates_are_signed_shown_and_revoked(acme: Path, tmp_path: Path) -> None:
    cert = tmp_path / "node.cert"
    code, out, err = operator(acme, "sign", NODE, "--site", "ONE-1", "--out", str(cert))
    assert code == 0 and "serial" in out and str(cert) in err
    assert cert.read_text().startswith("meshd certificate\n")
    assert "ONE-1" in operator(acme, "show")[1]
    home = ("--home", str(tmp_path / "nobody"))
    code, _, err = operator(acme, "revoke", NODE, *home)
    (issued,) = CertificateAuthority.open(acme).book.certificates
    assert code == 0 and f"revoked: serial {issued.serial} " in err and "NOT PUBLISHED" in err
    assert "revoked" in operator(acme, "show")[1]
    assert "[unknown-certificate]" in operator(acme, "revoke", "9", *home)[2]
    assert "[bad-node-id]" in operator(acme, "sign", "alice")[2]


def test_a_short_certificate_lasts_for_its_whole_lifetime(acme: Path, tmp_path: Path) -> None:
    flags = ("--at", "2026-06-28T12:00:00Z", "--lifetime", "2m", "--out", str(tmp_path / "cert"))
    run = meshd("operator", "sign", NODE, *flags, "--operator", str(acme), "--json")
    assert run.json["until"] == "2026-06-28T12:02:00.000Z"


@pytest.mark.long
@pytest.mark.extended
def test_revoking_the_only_relay_names_the_nodes_behind_it(acme: Path, tmp_path: Path) -> None:
    near, relay, far = homes = [tmp_path / name for name in ("near", "relay", "far")]
    try:
        for home in homes:
            node = meshd("id", home=home).out.split()[0]
            assert operator(acme, "sign", node, "--out", str(home / "node.cert"))[0] == 0
            up(home, "--name", home.name, "--trust", str(acme / "operator.toml"))
        address = meshd("id", "--address", home=relay).out.strip()
        for home in (near, far):
            assert meshd("connect", address, home=home).code == 0

        def reachable(home: Path) -> list[str]:
            rows = meshd("nodes", "--json", home=home).json
            return sorted(row["name"] for row in rows if row["reachable"])

        until(lambda: len(reachable(near)) == 3, WITHIN_S)
        code, _, err = operator(acme, "revoke", address, "--yes", "--home", str(near))
        assert code == 0 and "the only path to far led through a revoked node" in err
        assert operator(acme, "revoke", address, "--home", str(far))[0] == 0
        until(lambda: reachable(far) == ["far"], WITHIN_S)
    finally:
        for home in homes:
            meshd("down", home=home)


def test_a_key_that_others_may_read_is_not_used(acme: Path) -> None:
    key = acme / "operator.key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    key.chmod(0o644)
    code, out, err = operator(acme, "sign", NODE)
    assert code == 1 and "[key-permissions]" in err
    assert "PRIVATE" not in out + err
    assert meshd("operator", "show", XDG_DATA_HOME=str(acme.parent)).err.endswith("[no-operator]\n")


@pytest.mark.long
def test_capabilities_are_granted_and_narrowed(acme: Path) -> None:
    run = meshd("operator", "grant", "--operator", str(acme), "--lifetime", "2h", "--json")
    wide = run.json["capability"]
    operator_id = meshd("operator", "show", "--operator", str(acme), "--json").json["operator"]
    narrow = ("--narrow", wide, "--signer", operator_id, "--slots", "2", "--kind", "onnx")
    run = meshd("operator", "grant", *narrow)  # no key is needed
    assert run.code == 0 and len(run.out.strip()) > len(wide)
    run = meshd("operator", "grant", "--narrow", "nonsense", "--signer", operator_id)
    assert "[bad-capability]" in run.err


@pytest.mark.long
def test_a_daemon_without_a_certificate_names_the_command_that_signs_it(
    acme: Path, tmp_path: Path
) -> None:
    home = tmp_path / "home"
    run = meshd("up", "--trust", str(acme / "operator.toml"), home=home)
    assert run.code == 1 and "[no-certificate]" in run.err
    assert "meshd operator sign 12D3KooW" in run.err
    run = meshd("up", "--trust", str(tmp_path / "none.toml"), home=home)
    assert "[unreadable-file]" in run.err
    key = (home / "identity.key").read_text()
    assert key not in run.err


def test_a_daemon_without_settings_is_closed_by_the_personal_operator(daemons: Homes) -> None:
    assert daemons.facts["dave"]["open"] is False
    assert "warning" not in (daemons["dave"] / "daemon.log").read_text()
    assert "personal; certified" in meshd("status", home=daemons["dave"]).out
    assert daemons.id("dave") in [
        row["node"] for row in meshd("operator", "show", "--json").json["certificates"]
    ]
    assert "ok    trust: certified" in meshd("doctor", home=daemons["dave"]).out


@pytest.mark.long
def test_bootstrap_addresses_are_added_and_removed(daemons: Homes) -> None:
    home = daemons["dave"]
    address = f"/ip4/192.0.2.7/tcp/4001/p2p/{NODE}"
    assert "no bootstrap nodes" in meshd("bootstrap", "ls", home=home).err
    assert meshd("bootstrap", "add", address, home=home).code == 0
    assert meshd("bootstrap", "ls", "--json", home=home).json == [
        {"node": NODE, "name": NODE, "address": address, "linked": False}
    ]
    assert "[bad-address]" in meshd("bootstrap", "add", "/nowhere", home=home).err
    assert meshd("bootstrap", "rm", address, home=home).code == 0
    assert meshd("bootstrap", "ls", "--json", home=home).json == []
