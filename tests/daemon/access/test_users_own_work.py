"""A user sees, ends and replaces only their own work, and only while their token counts."""

import httpx
import msgspec
import pytest

from meshd.daemon.access import owners
from meshd.daemon.api import server
from protocols.client import Permit, Result, Status, Submit
from protocols.errors import InputError
from protocols.jobspec import JobSpec
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.client_streams import ask
from tests.daemon.conftest import until
from tests.daemon.operator_meshes import member

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long

REFUSED = "capability-refused"


async def complete(shared: SharedDaemon, token: str, name: str, **spec) -> None:
    assert await shared.outcome(token, "jobs", name, **ECHO, **spec) == "ok"
    await until(lambda: shared.daemon.api.jobs.get(name).status == "completed")


async def test_listings_show_a_user_only_their_own_after_a_restart(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice = shared.token("work", label="alice")
    ways = ("jobs", "services", "standing", "served")
    for way in ways:
        assert await shared.outcome(alice, way, f"secret-{way}") == "ok"
    await shared.restart()
    await until(lambda: bool(shared.daemon.api.models.served()))
    namesake = shared.token("work", label="alice")
    successor = shared.token("work", user=shared.id_of(alice))
    for way in (*ways, "usage"):
        assert "secret" in (await shared.ask(successor, "GET", way)).text
        for path in (way, f"/{way}/sec"):
            assert "secret" not in (await shared.ask(namesake, "GET", path)).text
        assert (
            way == "served" or "alice" in (await shared.ask(shared.token("read"), "GET", way)).text
        )
    for way in ways:
        assert await shared.outcome(namesake, way, f"secret-{way}") == REFUSED


async def test_tidying_up_spares_the_results_of_others(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice, bob = shared.token("work"), shared.token("work")
    await complete(shared, alice, "job-a")
    await complete(shared, bob, "job-b")
    assert (await shared.ask(bob, "GET", "/jobs/job")).json()["job"] == "job-b"
    for token, removed in ((bob, "job-b"), (shared.token("manage"), "job-a")):
        assert (await shared.ask(alice, "GET", "/jobs/job-a/result")).json()[0]["bytes"] == 5
        answer = await shared.ask(token, "POST", "/jobs/remove-ended")
        assert [row["job"] for row in answer.json()] == [removed]


async def test_a_name_that_is_used_again_belongs_to_its_new_user(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice, manager = shared.token("work"), shared.token("manage")
    assert await shared.outcome(alice, "services", "one") == "ok"
    assert await shared.outcome(manager, "services", "one") == "service-exists"
    assert code_of(await shared.ask(alice, "POST", "/services/one/stop")) == "ok"
    socket = httpx.ASGITransport(shared.daemon.api.applications.shared_app())
    async with httpx.AsyncClient(transport=socket, base_url="http://meshd") as owner:
        started = await owner.post("/v1/services", json=await shared.body("services", "one"))
    assert started.json()["user"] is None
    assert code_of(await shared.ask(alice, "POST", "/services/one/stop")) == REFUSED


async def test_a_user_neither_replaces_nor_removes_the_files_of_others(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice, bob = shared.token("work"), shared.token("work")
    await complete(shared, alice, "first", publish="maps")
    await shared.ask(alice, "POST", "/jobs/remove-ended")
    await complete(shared, bob, "first", publish="maps")
    assert shared.daemon.node.files.count == 2
    body = await shared.body("standing", "tidy") | {"remove_files": True}
    assert code_of(await shared.ask(bob, "POST", "/standing", body)) == REFUSED


async def test_a_sink_gives_a_result_only_to_its_user(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    sink = await member(fast_group, "b", shared.ours)
    fast_group.join(shared.daemon, sink)
    await until(lambda: len(shared.daemon.node.cluster.directory.members) == 2)
    alice = shared.token("work")
    await complete(shared, alice, "far", sink="b", guardians=1)
    assert (await ask(sink, Permit(alice), Result("far"))).outputs[0].size == 5
    assert (await ask(sink, Permit(shared.token("work")), Result("far"))).code == REFUSED


async def test_a_client_reads_its_job_without_a_token_until_that_is_revoked(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("submit", "put")
    await ask(shared.daemon, Permit(token), Submit("one", msgspec.convert(ECHO, JobSpec)))
    await until(lambda: shared.daemon.api.jobs.get("one").status == "completed")
    await shared.restart()
    assert (await ask(shared.daemon, Status("one"))).job == "one"
    assert (await ask(shared.daemon, Status("one"), peer="other")).code == "no-capability"
    await shared.revoke(token)
    assert (await ask(shared.daemon, Status("one"))).code == "no-capability"
    await shared.restart(public_jobs=True)
    assert (await ask(shared.daemon, Status("one"), peer="other")).job == "one"


async def test_a_revocation_ends_an_open_executor(fast_group, monkeypatch) -> None:
    monkeypatch.setattr(server, "RECHECK_S", 0.05)
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work")
    async with shared.started(token, "executors", "") as response:
        await shared.revoke(token)
        with pytest.raises(httpx.RemoteProtocolError):
            await response.aread()
        executors = shared.daemon.context.owners.inventories["executor"]
        await until(lambda: not any(each.is_running for each in executors().values()))


async def test_an_accepted_operator_cannot_pose_as_one_of_our_users(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start(accept_tokens=("theirs",))
    alice = shared.token("work")
    assert await shared.outcome(alice, "jobs", "ours") == "ok"
    guest = shared.token("work", user=shared.id_of(alice), by=shared.theirs)
    assert await shared.outcome(guest, "jobs", "theirs") == "ok"
    assert code_of(await shared.ask(guest, "POST", "/jobs/ours/cancel")) == REFUSED
    with pytest.raises(InputError, match="--accept-tokens: no operator 'typo' is trusted"):
        await shared.restart(accept_tokens=("typo",))


async def test_a_service_leaves_the_jobs_alone_that_are_named_like_its_turns(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice, bob = shared.token("work"), shared.token("work")
    names = ("report.1", "report.final")
    for name in names:
        await complete(shared, alice, name)
    assert await shared.outcome(bob, "services", "report") == "ok"
    await until(lambda: bool(shared.daemon.node.scheduler.coordinator.store.running))
    assert [row["job"] for row in (await shared.ask(bob, "GET", "/jobs")).json()] == ["report.2"]
    await shared.ask(bob, "POST", "/services/report/stop")
    await shared.restart()
    for name in names:
        assert (await shared.ask(alice, "GET", f"/jobs/{name}/result")).json()[0]["bytes"] == 5
    assert await shared.outcome(alice, "served", "report") == REFUSED


async def test_seeing_all_work_does_not_allow_changing_it(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    await complete(shared, shared.token("work"), "hers")
    token = shared.token("work", "read", "infer")
    assert code_of(await shared.ask(token, "POST", "/jobs/hers/remove")) == REFUSED
    assert (await shared.ask(token, "POST", "/jobs/remove-ended")).json() == []
    assert code_of(await shared.ask(token, "GET", "/jobs/hers")) == "ok"


async def test_every_spelling_of_a_model_belongs_to_its_user(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    alice, bob = shared.token("work"), shared.token("work")
    assert await shared.outcome(alice, "served", "Tiny") == "ok"
    for name in ("tiny", "Tiny.onnx", "org/Tiny"):
        answers = [await shared.ask(token, "GET", f"/models/{name}") for token in (alice, bob)]
        assert list(map(code_of, answers)) == ["ok", REFUSED]
    assert await shared.outcome(bob, "served", "tiny.onnx") == REFUSED


def test_the_oldest_names_are_forgotten_at_the_limit(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(owners, "USER_NAMES_MAX", 2)
    known = owners.Owners(tmp_path, None)
    for user in "abc":
        known.learn_name(user, user.upper())
    assert list(map(known.name_of, "abc")) == [None, "B", "C"]


async def test_the_list_of_files_shows_a_user_only_the_listings_of_their_own_jobs(fast_group):
    shared = await SharedDaemon(fast_group).start()
    alice, bob = shared.token("work"), shared.token("work")
    await complete(shared, alice, "job-a", publish="p")
    for token, shown in ((alice, ("completed", 1)), (bob, ("unknown", 0))):
        (job,) = (await shared.ask(token, "GET", "/files?jobs=yes")).json()["jobs"]
        assert (job["status"], len(job["outputs"])) == shown


async def test_a_user_reuses_only_their_own_jobs(fast_group):
    shared = await SharedDaemon(fast_group).start()
    alice = shared.token("work")
    await complete(shared, alice, "job-a")
    await complete(shared, alice, "job-b", reuse="job-a")
    assert shared.daemon.api.jobs.get("job-b").reused == 1
    for rights, code in ((("work",), "unknown-job"), (("work", "manage"), "not-reusable")):
        other = shared.token(*rights)
        assert await shared.outcome(other, "jobs", "job-c", **ECHO, reuse="job-a") == code
