"""Real daemons follow the replacement of their operator's key, and the merge of two meshes."""

import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.cli import rollover
from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.examples import DIGITS
from meshd.host.adapters.certificate_authority import KEY, CertificateAuthority
from meshd.host.adapters.key_rollover import keys_of, replace_key
from protocols.errors import MeshError
from protocols.features import V11, V12
from tests.cli.conftest import WITHIN_S, CommandRun, meshd, up
from tests.patience import until
from tests.released.diary_program import add_to_diary
from tests.released.project_of_four_kinds import one_image, write_project


class Fleet:
    """Daemons and operators in one folder. Only the first start of a node has any options."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.addresses: dict[str, str] = {}

    def add(self, name: str, operator: str, *flags: str) -> None:
        home = self.folder / name
        if not (self.folder / operator).exists():
            CertificateAuthority.init(self.folder / operator, operator, ("*",))
        node = meshd("id", home=home).out.strip()
        words = ("--operator", str(self.folder / operator), "-o", str(home / "node.cert"))
        assert meshd("operator", "sign", node, *words).code == 0
        card = shutil.copy(self.folder / operator / "operator.toml", self.folder / f"{name}.toml")
        started = up(home, "--name", name, "--trust", str(card), *flags)
        self.addresses[name] = started["addresses"][0]

    def operator(self, folder: str, at: str, *words: str) -> CommandRun:
        options = ("--operator", str(self.folder / folder))
        return meshd("operator", *words, *options, home=self.folder / at if at else None)

    def trust(self, name: str) -> dict[str, Any]:
        return dict(Client(self.folder / name).get("/v1/status")["trust"])

    def await_key(self, name: str, folder: str) -> None:
        """Wait until a node has a certificate of a folder's key, and has retired all others."""
        key = CertificateAuthority.open(self.folder / folder).id
        until(lambda: self.trust(name)["certificate"]["operator"] == key, WITHIN_S)
        until(lambda: self.trust(name)["operators"][0]["keys"] == [key], WITHIN_S)

    def await_link(self, name: str, other: str) -> None:
        def is_linked() -> bool:
            rows = Client(self.folder / name).get("/v1/nodes")
            return any(row["name"] == other and row["reachable"] for row in rows)

        until(is_linked, WITHIN_S)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    made = Fleet(tmp_path)
    yield made
    for name in made.addresses:
        meshd("down", home=tmp_path / name)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


@pytest.mark.long
def test_a_node_that_is_away_follows_a_replacement(fleet: Fleet, tmp_path: Path) -> None:
    api = free_address()
    fleet.add("ground", "acme", "--api", api)
    fleet.add("away", "acme", "--bootstrap", fleet.addresses["ground"])
    fleet.await_link("ground", "away")
    assert meshd("down", home=tmp_path / "away").code == 0
    shutil.copytree(tmp_path / "acme", tmp_path / "copy")
    assert meshd("backup", str(tmp_path / "backup"), home=tmp_path / "ground").code == 0
    old, revoked = (fleet.operator("acme", "", "admit", "read", "--name", n).out for n in "xy")

    def error_with(token: str) -> str:
        return meshd("nodes", MESHD_DAEMON=api, MESHD_CAPABILITY=token.strip()).err

    replaced = fleet.operator("acme", "ground", "replace", "--wait", "0s")
    assert replaced.code == 0, replaced.err
    new = fleet.operator("acme", "", "admit", "read").out
    assert fleet.operator("acme", "ground", "revoke", revoked.strip()).code == 0
    assert (error_with(old), error_with(new)) == ("", "")
    assert "[capability-revoked]" in error_with(revoked)
    assert "[former-key]" in fleet.operator("copy", "ground", "retire").err

    refused = fleet.operator("acme", "ground", "retire")
    assert refused.code and "confirmed by away:" in refused.err and "tokens x would" in refused.err
    assert fleet.operator("acme", "ground", "retire", "--force", "--json").code == 0
    assert "was retired" in error_with(old)
    assert error_with(new) == ""
    assert "[key-retired]" in fleet.operator("copy", "ground", "replace", "--force").err

    up(tmp_path / "away")
    fleet.await_key("away", "acme")
    assert meshd("down", home=tmp_path / "away").code == 0
    up(tmp_path / "away", "--new-store")
    fleet.await_key("away", "acme")
    fleet.await_link("away", "ground")

    assert meshd("down", home=tmp_path / "ground").code == 0
    assert meshd("restore", str(tmp_path / "backup"), "--force", home=tmp_path / "ground").code == 0
    up(tmp_path / "ground")
    assert "was retired" in error_with(old)
    assert fleet.operator("acme", "ground", "recertify", "--wait", "0s").code == 0
    fleet.await_key("ground", "acme")
    fleet.await_link("ground", "away")


@pytest.mark.long
def test_work_of_every_kind_outlasts_its_key(fleet: Fleet, tmp_path: Path) -> None:
    fleet.add("ground", "acme", "--allow-command")
    fleet.add("frozen", "acme", "--allow-command", "--bootstrap", fleet.addresses["ground"])
    fleet.await_link("ground", "frozen")
    ground = Mesh(tmp_path / "ground")
    (project := tmp_path / "project").mkdir()
    ground.apply(write_project(project))
    assert add_to_diary(ground, b"before") == b"before"
    assert ground.ask_service("ledger", "before")["text"] == "before\n"

    assert fleet.operator("acme", "ground", "replace", "--wait", "85s").code == 0
    assert fleet.operator("acme", "ground", "retire").code == 0
    fleet.await_key("frozen", "acme")
    assert add_to_diary(ground, b" after") == b"before after"
    assert ground.ask_service("ledger", "after")["text"] == "before\nafter\n"
    (answer,) = ground.infer("digits", one_image())
    assert answer.outputs["label"][0] == np.load(DIGITS / "labels.npy")[0]
    Mesh(tmp_path / "frozen").publish("notes/1", b"after")
    result = next(ground.follow("shout", tmp_path / "results"))
    assert Path(result["path"]).read_bytes() == b"AFTER"
    assert not ground.diff(project)["changed"]


@pytest.mark.long
def test_two_meshes_merge_only_with_the_consent_of_both(fleet: Fleet, tmp_path: Path) -> None:
    fleet.add("a", "acme")
    fleet.add("b", "beta")
    beta = CertificateAuthority.open(tmp_path / "beta").id
    stranger = CertificateAuthority.init(tmp_path / "third", "third", ("*",)).id
    for_another = fleet.operator("acme", "", "accept", stranger).out.strip()
    for wrong in (for_another, for_another[:-9], "nonsense"):
        assert "[no-consent]" in fleet.operator("beta", "b", "merge", wrong).err
    assert meshd("connect", fleet.addresses["a"], home=tmp_path / "b").code != 0

    consent = fleet.operator("acme", "", "accept", beta).out.strip()
    assert fleet.operator("beta", "b", "merge", consent).code == 0
    assert meshd("connect", fleet.addresses["a"], home=tmp_path / "b").code == 0
    fleet.await_link("a", "b")
    recertified = fleet.operator("acme", "a", "recertify", "--wait", f"{WITHIN_S}s", "--json")
    assert [row["name"] for row in recertified.json["certificates"]] == ["b"]
    assert fleet.operator("acme", "a", "retire", "--json").json["retired"] == [beta]
    fleet.await_key("b", "acme")


def test_a_node_of_the_previous_release_is_named() -> None:
    class Daemon:
        def get(self, path: str) -> list[dict[str, Any]]:
            features = {"new": [V11, V12], "old": [V11]}
            return [{"name": n, "state": "gone", "features": f} for n, f in features.items()]

    with pytest.raises(MeshError, match=r"release on old knows .* upgraded first"):
        rollover._check_releases(Daemon(), force=False)


def test_an_interrupted_replacement_ends_with_one_successor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(self: Path, target: Path) -> None:
        raise OSError(28, "No space left on device")

    old = CertificateAuthority.init(tmp_path, "acme", ("*",))
    secret = (tmp_path / KEY).read_bytes()
    with monkeypatch.context() as patch, pytest.raises(MeshError):
        rename = Path.replace
        patch.setattr(Path, "replace", lambda p, t: (fail if t.name == KEY else rename)(p, t))
        replace_key(old, keys_of(old))
    new = replace_key(old, keys_of(old))
    assert keys_of(new).of(new.id) == (old.id, new.id)
    assert [path.read_bytes() for path in tmp_path.glob("former-*.key")] == [secret]
