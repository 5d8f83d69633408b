"""The requests about a job that follows another, and their guards."""

import pytest
import trio

from meshd.core import RequestMade
from meshd.scheduler.jobs.outputs.predecessors import Predecessors
from tests.daemon import operator_meshes
from tests.daemon.access.shared_daemon import ECHO, SharedDaemon, code_of
from tests.daemon.conftest import until

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long

AFTER = {"outputs_of": {"job": "first"}}


async def test_only_a_users_own_publishing_job_can_be_followed(fast_group) -> None:
    shared = await SharedDaemon(fast_group).start()
    jobs = shared.daemon.api.jobs
    alice = shared.token("work")
    assert await shared.outcome(alice, "jobs", "next", **AFTER) == "unknown-job"
    assert await shared.outcome(alice, "jobs", "first", publish="p") == "ok"
    for token in (shared.token("work"), shared.token("work", user=shared.id_of(alice), slots=99)):
        assert await shared.outcome(token, "jobs", "next", **AFTER) == "capability-refused"
    for way in ("services", "standing", "executors"):
        assert await shared.outcome(alice, way, "next", **AFTER) == "bad-job"
    assert await shared.outcome(alice, "jobs", "next", **AFTER) == "ok"
    assert await shared.outcome(alice, "jobs", "last", outputs_of={"job": "next"}) == "bad-job"
    assert "waits for first to complete" in jobs.get("next").wait.message
    await jobs.cancel("first")
    await until(lambda: jobs.get("next").status == "failed")
    assert jobs.get("next").message.startswith("it follows first, which was cancelled")
    assert "it follows first" in (await shared.ask(alice, "GET", "/jobs/next/result")).text
    assert code_of(await shared.ask(alice, "POST", "/jobs/next/retry")) == "not-retryable"


async def test_a_job_cannot_be_removed_while_another_awaits_it(fast_group, monkeypatch) -> None:
    monkeypatch.setattr(Predecessors, "_read_more", lambda *_: [])  # The listings never arrive.
    shared = await SharedDaemon(fast_group).start()
    jobs = shared.daemon.api.jobs
    token = shared.token("work")
    assert await shared.outcome(token, "jobs", "first", **ECHO, publish="p") == "ok"
    assert await shared.outcome(token, "jobs", "next", **AFTER) == "ok"
    await until(lambda: jobs.get("first").status == "completed")
    assert code_of(await shared.ask(token, "POST", "/jobs/first/remove", {})) == "job-in-use"
    await jobs.cancel("next")
    assert code_of(await shared.ask(token, "POST", "/jobs/first/remove", {})) == "ok"


async def after_first(group) -> tuple[SharedDaemon, str]:
    """Return a daemon on which the job "first" has published a file, and its user's token."""
    shared = await SharedDaemon(group).start()
    token = shared.token("work")
    assert await shared.outcome(token, "jobs", "first", **ECHO, publish="p") == "ok"
    await until(lambda: shared.daemon.api.jobs.get("first").status == "completed")
    return shared, token


async def remove_outputs(shared: SharedDaemon, token: str, job: str) -> str:
    return code_of(await shared.ask(token, "POST", f"/jobs/{job}/remove", {"outputs": True}))


@pytest.mark.parametrize("outputs", [False, True])
async def test_a_removal_heeds_a_follower_that_is_still_queued(
    fast_group, monkeypatch, outputs
) -> None:
    monkeypatch.setattr(Predecessors, "_read_more", lambda *_: [])
    shared, token = await after_first(fast_group)
    driver = shared.daemon.driver
    body = await shared.body("jobs", "next", **AFTER)

    async def resume_later() -> None:
        await trio.sleep(0.3)
        driver.set_paused(still=False)

    # The pause stands for a long inbox here, so handlers must go on.
    monkeypatch.setattr(driver, "wait_until_resumed", trio.lowlevel.checkpoint)
    driver.set_paused(still=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shared.ask, token, "POST", "/jobs", body)
        await until(lambda: any(isinstance(event, RequestMade) for event in driver._inbox))
        nursery.start_soon(resume_later)
        answer = await shared.ask(token, "POST", "/jobs/first/remove", {"outputs": outputs})
    assert code_of(answer) == "job-in-use"


async def test_outputs_cannot_be_removed_under_a_running_job(fast_group) -> None:
    shared, token = await after_first(fast_group)
    jobs = shared.daemon.api.jobs
    assert await shared.outcome(token, "jobs", "next", **AFTER) == "ok"
    await until(lambda: jobs.get("next").shard_list[0].phase != "waiting")
    assert await remove_outputs(shared, token, "first") == "job-in-use"
    await jobs.cancel("next")

    (file,) = (await shared.ask(token, "GET", "/jobs/first/files")).json()["job"]["outputs"]
    held = {"input": file["cid"], "held_by": file["maker"], "input_bytes": file["bytes"]}
    body = await shared.body("jobs", "reader", shards=[{"command": ["sleep", "60"], **held}])
    body["input_names"] = [f"a:{file['name']}"]
    assert code_of(await shared.ask(token, "POST", "/jobs", body)) == "ok"
    assert await remove_outputs(shared, token, "first") == "job-in-use"
    await jobs.cancel("reader")
    assert await remove_outputs(shared, token, "first") == "ok"


async def test_a_prefix_of_a_chosen_id_neither_takes_nor_removes_outputs(fast_group) -> None:
    shared, token = await after_first(fast_group)
    assert await shared.outcome(token, "jobs", "next", outputs_of={"job": "fir"}) == "unknown-job"
    assert await remove_outputs(shared, token, "fir") == "unknown-job"
    assert await remove_outputs(shared, token, shared.daemon.api.jobs.get("first").identity) == "ok"


async def test_a_submission_stays_idempotent_without_the_job_that_it_names(fast_group) -> None:
    shared, token = await after_first(fast_group)
    keys = ECHO | AFTER | {"reuse": "first"}
    assert await shared.outcome(token, "jobs", "next", **keys) == "ok"
    await until(lambda: shared.daemon.api.jobs.get("next").status == "completed")
    assert await remove_outputs(shared, token, "first") == "ok"
    assert await shared.outcome(token, "jobs", "next", **keys) == "ok"
    assert await shared.outcome(token, "jobs", "other", **keys) == "unknown-job"
    assert await shared.outcome(shared.token("work"), "jobs", "next", **keys) == "unknown-job"
    assert await shared.outcome(token, "jobs", "first", publish="p") == "ok"
    assert await shared.outcome(token, "jobs", "next", **keys) == "job-exists"


async def test_a_repeated_removal_spares_a_job_with_a_longer_id(fast_group) -> None:
    shared, token = await after_first(fast_group)
    jobs = shared.daemon.api.jobs
    assert await shared.outcome(token, "jobs", "first-2", **ECHO) == "ok"
    await until(lambda: jobs.get("first-2").status == "completed")
    for code in ("ok", "unknown-job"):
        assert code_of(await shared.ask(token, "POST", "/jobs/first/remove", {})) == code
    assert jobs.get("first-").status == "completed"
