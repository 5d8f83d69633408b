"""A token reaches only its user's services with guardians, whichever daemon has started them."""

import pytest

from meshd.daemon.api.schema.services import StartServiceRequest, StopServiceRequest
from protocols.errors import MeshError
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.conftest import until
from tests.daemon.operator_meshes import member

fast_group = operator_meshes.fast_group

pytestmark = [pytest.mark.long, pytest.mark.extended]


async def test_neither_another_user_nor_another_operator_reaches_a_service(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    trusted = (shared.ours, shared.theirs)
    peers = [await member(fast_group, n, *trusted, accept_jobs="yes", slots=1) for n in "bc"]
    stranger = await member(fast_group, "d", *trusted, by=shared.theirs, slots=1)
    for daemon in (*peers, stranger):
        fast_group.join(daemon, shared.daemon)
    await until(lambda: all(len(each.node.cluster.directory.members) == 4 for each in peers))
    alice, bob = shared.token("work"), shared.token("work")
    body = {"service": "hers", "spec": ECHO, "guardians": 3}
    address = (await shared.ask(alice, "POST", "/services", body)).json()["address"]
    await peers[0].api.services.start(StartServiceRequest("owners", ECHO, guardians=3))

    async def codes(token: str, name: str) -> set[str]:
        calls = (
            ("GET", "", None),
            ("POST", "/ask", {"text": "x"}),
            *(("GET", verb, None) for verb in ("/logs", "/state", "/program")),
            ("POST", "/update", {"spec": ECHO}),
            ("POST", "/stop", None),
        )
        return {
            code_of(await shared.ask(token, method, f"/services/{name}{verb}", keys))
            for method, verb, keys in calls
        }

    for name in ("hers", address, "owners"):
        assert await codes(bob, name) == {"capability-refused"}
    assert (await shared.ask(bob, "GET", "/services")).json() == []
    with pytest.raises(MeshError, match="another operator"):
        await stranger.api.services.stop(address, StopServiceRequest(force=True))
    larger = {"spec": ECHO | {"limits": {"cores": 2}}}
    bounded = shared.token("manage", slots=4)
    refusal = await shared.ask(bounded, "POST", "/services/owners/update", larger)
    assert "use the daemon and the token" in refusal.text
    assert await codes(alice, "hers") == {"ok"}
    assert code_of(await shared.ask(bob, "POST", "/services", body)) == "capability-refused"
