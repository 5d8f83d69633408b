"""`meshd operator sign`, `renew` and `revoke` reach real daemons without a command on them."""

import io
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from meshd.cli.revoke import revoke
from meshd.client.connection import Client
from meshd.core.trust.certificates import seal
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.identity import Identity
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import MeshError
from protocols.types import HOUR, NodeId
from tests.cli.conftest import WITHIN_S, CommandRun, meshd, up
from tests.patience import until
from tests.released.mixed_mesh import LATEST, MixedMesh

pytestmark = pytest.mark.long


class Organisation:
    """An operator, with the daemons that it has certified. Its commands run at `station`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.key = CertificateAuthority.init(folder / "acme", "acme", ("*",)).folder
        self.mesh = MixedMesh(folder, LATEST)
        self.trust = ("--trust", str(self.key / "operator.toml"))

    def run(self, *words: str, key: Path | None = None) -> CommandRun:
        out = ("--out", str(self.folder / "new.cert")) if words[0] == "sign" else ()
        signer = ("--operator", str(key or self.key))
        return meshd("operator", *words, *out, *signer, home=self.folder / "station")

    def add(self, name: str, *flags: str, via: str = "", site: str = "", old: bool = False) -> None:
        home = self.folder / name
        node = meshd("id", home=home).out.split()[0]
        assert self.run("sign", node, "--site", site).code == 0
        (self.folder / "new.cert").rename(home / "node.cert")
        if old:
            words = ("up", "-d", "--home", str(home), "--name", name, *self.trust, *flags)
            self.mesh.facts[name] = self.mesh.released(*words)
        else:
            self.mesh.facts[name] = up(home, "--name", name, *self.trust, *flags)
        if via:
            self.mesh[name].connect(self.mesh.address(via))
            until(lambda: name in self.reachable(), WITHIN_S)

    def reachable(self) -> dict[str, str]:
        """Return the site of each node that the station can reach, by the node's name."""
        return {n["name"]: n["site"] for n in self.mesh["station"].nodes() if n["reachable"]}

    def certificate(self, name: str) -> dict[str, Any]:
        return self.mesh[name].status()["trust"]["certificate"]


@pytest.fixture
def acme(tmp_path: Path) -> Iterator[Organisation]:
    organisation = Organisation(tmp_path)
    yield organisation
    organisation.mesh.close()


def test_a_node_behind_a_relay_is_renewed_revoked_and_readmitted(acme, monkeypatch) -> None:
    acme.add("station")
    acme.add("relay", via="station")
    older = Path(shutil.copytree(acme.key, acme.folder / "older"))
    acme.add("far", via="relay")
    renewed = acme.run("renew", "far", "--lifetime", "400d", "--wait", "60s", "--json", key=older)
    assert renewed.json["certificates"][0]["renewal"]["state"] == "renewed"

    for name, loss in (("station", "daemon's own node"), ("relay", "only path to far")):
        refused = acme.run("revoke", name)
        assert refused.code == 2 and loss in refused.err and "[not-confirmed]" in refused.err
    terminal = io.StringIO("\n")
    terminal.isatty = lambda: True
    with monkeypatch.context() as patch, pytest.raises(MeshError, match="nothing was revoked"):
        patch.setattr(sys, "stdin", terminal)
        patch.setattr(sys.stderr, "isatty", terminal.isatty)
        revoke(["far"], acme.key, home=acme.folder / "station")
    assert not any(each["revoked"] for each in show(acme.key))

    revoked = acme.run("revoke", "far")
    assert revoked.code == 0 and "far is in contact" in revoked.err
    until(lambda: len(acme.mesh["relay"].nodes()) == 2, WITHIN_S)
    signed = acme.run("sign", "far", "--role", "elements", "--wait", "85s", "--json").json
    assert signed["delivery"] == {"state": "delivered", "code": ""}
    assert acme.certificate("far")["roles"] == ["elements"] and "far" in acme.reachable()

    # The copy has never seen the new certificate, and a rollback finds it in the file.
    assert "lacks the role elements" in acme.run("sign", "far", "--wait", "60s", key=older).err
    serial = acme.certificate("far")["serial"]
    acme.mesh.start("far", released=True)
    assert acme.certificate("far")["serial"] == serial != signed["serial"]
    until(lambda: "far" in acme.reachable(), WITHIN_S)


def show(key: Path) -> list[dict[str, Any]]:
    return meshd("operator", "show", "--operator", str(key), "--json").json["certificates"]


def test_a_daemon_moves_to_a_delivered_site_although_its_start_script_keeps_the_old(acme) -> None:
    sky = ("--constellation", "iridium", "--stations", "London")
    flags = (*sky, "--satellite", "iridium-1-1")
    acme.add("station", *sky, "--city", "London", site="London")
    acme.add("sat", *flags, via="station", site="iridium-1-1")

    def sign(*words: str) -> dict[str, Any]:
        return acme.run("sign", "sat", *words, "--wait", "85s", "--json").json

    assert sign("--site", "nowhere")["delivery"] == {"state": "refused", "code": "site-mismatch"}
    assert sign()["site"] == "iridium-1-1"
    assert sign("--site", "iridium-2-2")["delivery"]["state"] == "delivered"
    until(lambda: acme.reachable().get("sat") == "iridium-2-2", WITHIN_S)
    serial = sign("--role", "elements")["serial"]
    assert meshd("restart", home=acme.folder / "sat").code == 0
    acme.mesh.start("sat", *flags, released=False)
    certificate = acme.certificate("sat")
    assert (certificate["serial"], certificate["site"]) == (serial, "iridium-2-2")
    acme.mesh.start("sat", *flags, released=True)


def test_the_previous_release_relays_an_offer_and_is_named_if_it_is_the_target(acme) -> None:
    acme.add("station")
    acme.add("old", via="station", old=True)
    acme.add("relay", via="old")
    acme.add("far", via="relay")
    signed = acme.run("sign", "old", "--wait", "60s")
    assert "upgrade old" in signed.err and "old has refused the certificate" in signed.err
    assert "renewed" in acme.run("renew", "old", "--lifetime", "400d", "--wait", "60s").out
    refused = acme.run("replace")
    assert refused.code and "the release on old knows only the old key" in refused.err
    assert acme.run("revoke", "far").code == 0
    until(lambda: len(acme.mesh["relay"].nodes()) == 3, WITHIN_S)
    signed = acme.run("sign", "far", "--wait", "85s")
    assert "upgrade old" in signed.err and "delivered: " in signed.err
    acme.mesh.start("relay", released=True)  # Its store has the offer.


def test_an_older_folder_also_revokes_a_certificate_that_is_on_its_way(acme) -> None:
    acme.add("station")
    node = meshd("id", home=acme.folder / "lost").out.split()[0]
    first = acme.run("sign", node, "--json").json
    assert first["delivery"] is None
    older = Path(shutil.copytree(acme.key, acme.folder / "older"))
    second = acme.run("sign", node, "--wait", "0s", "--json").json
    assert second["delivery"]["state"] == "waiting"
    revoked = acme.run("revoke", node, "--json", key=older).json["revoked"]
    assert {each["serial"] for each in revoked} == {first["serial"], second["serial"]}
    (row,) = (
        r
        for r in Client(acme.folder / "station").get("/v1/certificates")["certificates"]
        if r["node"] == node
    )
    assert row["renewal"]["code"] == "certificate-revoked"


def test_a_folder_takes_only_its_own_certificates_from_a_daemon(tmp_path: Path) -> None:
    authority = CertificateAuthority.init(tmp_path / "acme", "acme", ())
    claim = Certificate("node", authority.id, ("elements",), "", 0, HOUR, 7, 1 << 61)
    stranger = Identity.from_seed(bytes(32))
    foreign = msgspec.structs.replace(claim, operator=stranger.node_id)
    authority.merge([seal(claim, stranger.sign), seal(foreign, stranger.sign)])
    assert authority.book.certificates == ()
    authority.merge([seal(claim, Identity.from_seed(authority.seed()).sign)])
    sealed, _ = authority.certify(NodeId("node"), "", (), 0, HOUR)
    assert decode_certificate(sealed).issued_at > claim.issued_at  # That clock was far ahead.
