"""Renewals on real daemons, whose only relay runs release 0.4.0."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from meshd.host.adapters.clock import MissionClock
from meshd.orbits.sky.timescale import format_time
from protocols.types import HOUR
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


class ClosedMesh(MixedMesh):
    """A mixed mesh with one operator."""

    def operator(self, *words: str) -> Any:
        signer = ("--operator", str(self.folder / "acme"))
        return meshd("operator", *words, *signer, home=self.folder / "ground")

    def launch(self, name: str, age_d: int, *flags: str, released: bool = False) -> None:
        """Start a node with a one-year certificate that was signed some days ago."""
        node = meshd("id", home=self.folder / name).out.split()[0]
        at = format_time(MissionClock().now() - age_d * 24 * HOUR)
        out = str(self.folder / name / "node.cert")
        signer = ("--operator", str(self.folder / "acme"))
        assert meshd("operator", "sign", node, *signer, "--at", at, "--out", out).code == 0
        trust = str(self.folder / "acme" / "operator.toml")
        self.start(name, "--trust", trust, *flags, released=released)

    def ends(self, name: str) -> str:
        return str(self[name].status()["trust"]["certificate"]["not_after"])

    def renewal_states(self) -> dict[str, str]:
        listing = meshd("operator", "renewals", "--json", home=self.folder / "ground").json
        return {r["name"]: r["renewal"]["state"] for r in listing["certificates"] if r["renewal"]}

    def reaches(self, name: str) -> bool:
        return any(row["name"] == name and row["reachable"] for row in self["ground"].nodes())


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[ClosedMesh]:
    assert meshd("operator", "init", str(tmp_path / "acme")).code == 0
    with closing(ClosedMesh(tmp_path, "0.4.0")) as mesh:
        mesh.launch("ground", 300)
        yield mesh
        assert "bad-message" not in mesh.logs()


def test_a_renewal_passes_an_old_relay_a_gap_and_restarts_but_no_revocation(
    mesh: ClosedMesh,
) -> None:
    mesh.launch("old", 362, released=True)
    mesh.launch("sat", 362)
    file = mesh.folder / "sat" / "node.cert"
    file.chmod(0o444)
    first = file.read_text()
    for name in ("ground", "sat"):
        assert meshd("connect", mesh.address("old"), home=mesh.folder / name).code == 0
    until(lambda: mesh.reaches("sat"), WITHIN_S)
    refused = mesh.operator("renew", "old")
    assert "[node-too-old]" in refused.err and "meshd operator sign 12D3" in refused.err
    assert "[usage]" in mesh.operator("renew", "sat", "--lifetime", "1d").err

    meshd("down", home=mesh.folder / "sat")
    run = mesh.operator("renew", "--expiring", "30d", "--wait", "0s", "--json")
    (row,) = run.json["certificates"]
    assert (row["name"], row["renewal"]["state"]) == ("sat", "waiting") and "old runs" in run.err
    assert meshd("restart", home=mesh.folder / "ground").code == 0
    assert meshd("up", "-d", home=mesh.folder / "sat").code == 0
    until(lambda: mesh.renewal_states() == {"sat": "renewed"}, WITHIN_S)
    mesh.start("sat", released=False)
    assert mesh.ends("sat") == row["renewal"]["not_after"] and file.read_text() == first
    until(lambda: mesh.reaches("sat"), WITHIN_S)

    assert mesh.operator("revoke", str(row["serial"])).code == 0
    assert "[certificate-revoked]" in mesh.operator("renew", "sat").err
    until(lambda: mesh["sat"].status()["refused_by"], WITHIN_S)

    (row,) = mesh.operator("renew", "ground", "--json").json["certificates"]
    mesh.start("ground", released=True)
    assert mesh.ends("ground") == row["renewal"]["not_after"]


def test_a_node_whose_certificate_has_expired_starts_and_is_renewed_by_name(
    mesh: ClosedMesh,
) -> None:
    mesh.start("sat", released=False)
    mesh.launch("sat", 370, "--bootstrap", mesh.address("ground"))
    until(lambda: mesh["sat"].status()["refused_by"], WITHIN_S)
    assert meshd("restart", home=mesh.folder / "sat").code == 0
    bulk = mesh.operator("renew", "--all")
    assert "has expired; name it" in bulk.err and mesh.renewal_states() == {"ground": "renewed"}
    assert mesh.operator("renew", mesh.facts["sat"]["id"], "--wait", "0s").code == 0
    until(lambda: mesh.renewal_states().get("sat") == "renewed", WITHIN_S)
    assert mesh.reaches("sat")
