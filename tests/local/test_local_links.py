"""Tests how a local mesh redials a link that its daemons refuse."""

from pathlib import Path

import pytest

from meshd.base.mesh_tables import Cable
from meshd.client.connection import Client
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.local.links import LocalLinks
from meshd.local.process import LocalDaemon
from protocols.errors import MeshError


def refusing_pair(folder: Path, monkeypatch: pytest.MonkeyPatch, error: MeshError) -> LocalLinks:
    """Return the links of two mocked daemons whose cable is down, and whose dials fail."""

    def refuse(*_: object, **__: object) -> None:
        raise error

    answers = {"/v1/status": {"links_down": [{"node": "b"}]}, "/v1/peers": []}
    monkeypatch.setattr(Client, "get", lambda _, path: answers[path])
    monkeypatch.setattr(Client, "post", refuse)
    daemons = [LocalDaemon(name, folder / name) for name in "ab"]
    links = LocalLinks(daemons, [Cable(between=("a", "b"))], LaboratoryFolder(folder))
    links.identities = {name: {"id": name, "addresses": [name]} for name in "ab"}
    return links


@pytest.mark.parametrize(
    ("code", "message"),
    [("certificate-revoked", "it was revoked"), ("refused-there", "certificate-revoked: it was")],
)
def test_a_revoked_member_fails_only_the_first_opening(tmp_path, monkeypatch, code, message):
    links = refusing_pair(tmp_path, monkeypatch, MeshError(code, message))
    links.reopen(["a"])
    with pytest.raises(MeshError, match="cannot link a to b"):
        links.open(["a"])


def test_any_other_refusal_fails_a_redial(tmp_path, monkeypatch):
    links = refusing_pair(tmp_path, monkeypatch, MeshError("refused-there", "not-trusted: no"))
    with pytest.raises(MeshError, match="cannot link a to b"):
        links.reopen(["a"])
