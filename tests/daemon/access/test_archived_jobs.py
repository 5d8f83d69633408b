"""A user's job stays theirs, and usable, after other users' jobs have pushed it out of memory."""

import pytest

from meshd.daemon.api.schema.jobs import LogsRequest, WatchRequest
from meshd.daemon.handlers.jobs import LOG_LOSSES
from meshd.scheduler.jobs import archive
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long


async def test_requests_find_an_archived_job(fast_group, monkeypatch) -> None:
    monkeypatch.setattr(archive, "RECENT_JOBS_MAX", 2)
    shared = await SharedDaemon(fast_group).start()
    scheduler = shared.daemon.node.scheduler
    alice = shared.token("work")
    bob = shared.token("work")
    first = {"id": "first", "spec": ECHO | {"publish": "p"}}
    await shared.ask(alice, "POST", "/jobs/run", first)

    async def ask(method: str, path: str, body=None, token: str = alice):
        for _ in range(5):
            if scheduler.catalogue.named("first"):
                await shared.ask(bob, "POST", "/jobs/run", {"spec": ECHO})
        assert not scheduler.catalogue.named("first")
        return await shared.ask(token, method, path, body)

    assert [job["job"] for job in (await ask("GET", "/jobs")).json()] == ["first"]
    assert (await ask("GET", "/jobs?name=first", token=bob)).json() == []
    assert (await ask("GET", "/jobs?status=failed")).json() == []
    assert code_of(await ask("GET", "/jobs/fir", token=bob)) == "unknown-job"
    assert code_of(await ask("POST", "/jobs", first, bob)) == "capability-refused"
    assert (await ask("GET", "/jobs/fir")).json()["status"] == "completed"
    assert (await ask("POST", "/jobs", first)).json()["existing"]
    again = {"spec": first["spec"] | {"reuse": "first"}}
    assert code_of(await ask("POST", "/jobs/plan", again)) == "ok"
    assert code_of(await ask("POST", "/jobs/first/remove", {"outputs": True})) == "ok"
    assert not scheduler.archive.stubs.named("first") and not shared.daemon.node.files.count


@pytest.mark.parametrize("stream", ["watch", "logs"])
async def test_a_slow_reader_follows_its_job_into_the_archive(fast_group, monkeypatch, stream):
    monkeypatch.setattr(archive, "RECENT_JOBS_MAX", 2)
    shared = await SharedDaemon(fast_group).start()
    token = shared.token("work")
    await shared.ask(token, "POST", "/jobs/run", {"id": "first", "spec": ECHO})
    request = WatchRequest() if stream == "watch" else LogsRequest(follow="yes")
    rows = getattr(shared.daemon.api.jobs, stream)("first", request)
    for _ in range(3):
        await shared.ask(token, "POST", "/jobs/run", {"spec": ECHO})
    assert shared.daemon.node.scheduler.archive.stubs.named("first")
    *_, last = [row async for row in rows]
    if stream == "watch":
        assert (last["event"], last["status"]) == ("ended", "completed")
    else:
        assert last.text == f"meshd: {LOG_LOSSES['archive']}\n"
