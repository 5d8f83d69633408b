"""Revocations from stale copies of an operator's folder, beside a real daemon of release 0.6.0."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


class CopiedFolders(MixedMesh):
    """A mixed mesh whose operator, `acme`, was created by the earlier release."""

    def __init__(self, folder: Path, version: str = "0.6.0") -> None:
        super().__init__(folder, version)
        self.released("operator", "init", str(folder / "acme"))

    def copy(self, name: str) -> None:
        shutil.copytree(self.folder / "acme", self.folder / name)

    def words(self, verb: str, name: str, copy: str) -> tuple[str, ...]:
        node = meshd("id", home=self.folder / name).out.split()[0]
        return "operator", verb, node, "--operator", str(self.folder / copy)

    def sign(self, name: str, copy: str = "acme", *, released: bool = False) -> int:
        words = (*self.words("sign", name, copy), "--out", str(self.folder / name / "node.cert"))
        return (self.released(*words) if released else meshd(*words, "--json").json)["serial"]

    def launch(self, name: str, *, released: bool = False) -> None:
        self.start(name, "--trust", str(self.folder / "acme/operator.toml"), released=released)

    def connect(self, name: str, other: str) -> Any:
        return meshd("connect", self.address(other), home=self.folder / name)

    def revoke(self, name: str, copy: str, via: str) -> str:
        run = meshd(*self.words("revoke", name, copy), home=self.folder / via)
        assert run.code == 0, run.err
        return run.err

    def expect(self, name: str, *serials: int) -> None:
        def revoked() -> set[int]:
            return set().union(*self[name].status()["trust"]["revoked"].values())

        until(lambda: revoked() == set(serials), WITHIN_S)


def test_an_old_node_enforces_the_latest_list_and_relays_the_final_statements(
    tmp_path: Path,
) -> None:
    with closing(CopiedFolders(tmp_path)) as mesh:
        b, c, *_ = map(mesh.sign, ("b", "c", "old", "near", "far"))
        d = mesh.sign("d", released=True)
        mesh.copy("stale")
        mesh.copy("staler")
        mesh.launch("old", released=True)
        mesh.launch("near")
        assert mesh.connect("near", "old").code == 0
        until(lambda: len(mesh["near"].nodes()) == 2, WITHIN_S)
        assert "upgrade old" in mesh.revoke("b", "acme", via="near")
        mesh.revoke("c", "stale", via="near")
        mesh.expect("old", b, c)

        # The old command merges nothing, and its list wins at the second attempt.
        words = (*mesh.words("revoke", "d", "staler"), "--home", str(tmp_path / "near"))
        with pytest.raises(AssertionError, match="stale-revocations"):
            mesh.released(*words)
        mesh.released(*words)
        mesh.expect("old", d)
        mesh.expect("near", b, c, d)
        mesh.launch("far")
        assert mesh.connect("far", "old").code == 0
        mesh.expect("far", b, c, d)

        # After a rollback and a second upgrade, only its own disk can inform the node.
        for name in ("near", "old"):
            assert meshd("down", home=tmp_path / name).code == 0
        del mesh.facts["old"]
        mesh.launch("far", released=True)
        mesh.expect("far", d)
        mesh.launch("far")
        mesh.expect("far", b, c, d)
        mesh.launch("old", released=True)
        assert mesh.connect("far", "old").code == 0
        mesh.revoke("b", "acme", via="far")
        mesh.expect("old", b, c, d)
        assert "bad-record" not in mesh.logs() and "row-set-aside" not in mesh.logs()


def test_a_stale_folder_merges_its_list_with_that_of_an_old_daemon(tmp_path: Path) -> None:
    with closing(CopiedFolders(tmp_path)) as mesh:
        b, c, _ = map(mesh.sign, ("b", "c", "old"))
        mesh.copy("stale")
        mesh.launch("old", released=True)
        for _ in range(5):
            mesh.revoke("b", "acme", via="old")
        assert "to make it final" in mesh.revoke("c", "stale", via="old")
        mesh.expect("old", b, c)
        mesh.launch("old")
        mesh.expect("old", b, c)


def test_a_daemon_that_lists_no_certificates_still_takes_a_revocation(tmp_path: Path) -> None:
    with closing(CopiedFolders(tmp_path, "0.4.0")) as mesh:
        b, _ = map(mesh.sign, ("b", "old"))
        mesh.launch("old", released=True)
        mesh.revoke("b", "acme", via="old")
        mesh.expect("old", b)


def test_only_an_old_node_refuses_both_holders_of_one_serial_number(tmp_path: Path) -> None:
    with closing(CopiedFolders(tmp_path)) as mesh:
        mesh.copy("other")
        assert mesh.sign("b", released=True) == mesh.sign("c", "other", released=True) == 1
        mesh.sign("a")
        mesh.launch("a")
        mesh.launch("c")
        assert mesh.connect("c", "a").code == 0
        until(lambda: len(mesh["a"].nodes()) == 2, WITHIN_S)
        assert "also issued to c" in mesh.revoke("b", "acme", via="a")
        mesh.expect("c", 1)
        assert not mesh["c"].status()["trust"]["certificate"]["revoked"]
        assert meshd(*mesh.words("renew", "c", "other"), home=tmp_path / "a").code == 0
        mesh.launch("a", released=True)
        until(lambda: mesh["c"].status()["refused_by"], WITHIN_S)
