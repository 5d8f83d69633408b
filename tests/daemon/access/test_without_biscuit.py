"""Without the Biscuit library, as on Python 3.14, tokens are refused with the remedy."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from meshd.cli import app
from meshd.daemon.api import auth
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.libp2p.client_requests import ClientIdentity
from protocols.client import Submit
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of

fast_group = operator_meshes.fast_group

TOKEN = "A" * 300


@pytest.mark.long
async def test_a_daemon_serves_nothing_that_needs_a_token(fast_group, monkeypatch) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("read", "manage", "submit") if auth.biscuits else TOKEN
    monkeypatch.setattr(auth, "biscuits", None)
    for request in (("GET", "/status"), ("POST", "/jobs", {"spec": ECHO})):
        response = await shared.ask(token, *request)
        assert (response.status_code, code_of(response)) == (501, "missing-package")
        assert "Python 3.11 to 3.13" in response.text
    async with shared.client(token) as client:
        del client.headers["authorization"]
        assert code_of(await client.get("/status")) == "no-capability"
    spec = JobSpec(name="j", kind="command", shards=(ShardSpec(command=("true",)),))
    for permit, code in ((token, "missing-package"), ("", "no-capability")):
        caller = ClientIdentity(shared.theirs.id, permit)
        with pytest.raises(MeshError) as refusal:
            await shared.daemon.requests._service.job(Submit("", spec), caller)
        assert refusal.value.code == code


@pytest.mark.parametrize(
    "words", ["grant", "admit read", f"grant --narrow {TOKEN}", f"revoke {TOKEN}"], ids=range(4)
)
def test_the_commands_for_tokens_give_the_remedy(words: str, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(auth, "biscuits", None)
    monkeypatch.setenv("MESHD_HOME", str(tmp_path / "home"))
    folder = CertificateAuthority.init(tmp_path / "acme", "acme", ("*",)).folder
    run = CliRunner().invoke(app, ["operator", *words.split(), "--operator", str(folder)])
    assert isinstance(run.exception, MeshError) and run.exception.code == "missing-package"
    assert "Python 3.11 to 3.13" in run.exception.message
