"""Tests that a client keeps its token, and never drops one in silence."""

from typing import Any

import pytest

from meshd.client import Mesh
from meshd.client.aio import AsyncMesh
from meshd.client.connection import Client, _warn_of_unused_capability
from meshd.client.executor_session import _UninheritedClient
from protocols.errors import InputError, MeshError

ADDRESS = "127.0.0.1:9470"
"""An address to which these tests never connect."""


def test_a_client_and_its_copies_keep_their_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_CAPABILITY", "first")
    inherited = Client(daemon=ADDRESS)
    monkeypatch.setenv("MESHD_CAPABILITY", "second")
    given = AsyncMesh(daemon=ADDRESS, capability="first")._mesh._client
    for client in (inherited, given, given.patient(1), _UninheritedClient(inherited)):
        assert client._connection(None)[1] == {"Authorization": "Bearer first"}


@pytest.mark.parametrize("kind", [Client, Mesh, AsyncMesh])
@pytest.mark.parametrize(
    "arguments",
    [
        {"capability": "token"},
        {"capability": ""},
        {"capability": "token", "home": "somewhere"},
        {"daemon": ""},
        {"daemon": ADDRESS, "home": "somewhere"},
    ],
)
def test_a_client_for_a_user_never_falls_back_to_the_socket(
    kind: type, arguments: dict[str, Any]
) -> None:
    with pytest.raises(InputError):
        kind(**arguments)


def test_an_unused_token_in_the_environment_is_reported(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    monkeypatch.setenv("MESHD_CAPABILITY", "token")
    _warn_of_unused_capability.cache_clear()
    with pytest.raises(MeshError):
        Mesh(tmp_path_factory.mktemp("h")).status()
    assert "MESHD_CAPABILITY is ignored" in capsys.readouterr().err
