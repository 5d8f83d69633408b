"""Requests are atomic, bounded and recordable, and no handler goes around them."""

import re
from pathlib import Path

import msgspec
import pytest

from meshd.core import (
    ClockStepped,
    JobCancelled,
    JobForgotten,
    JobRetried,
    JobSubmitted,
    Persist,
    RequestAnswered,
    RequestMade,
    TimerFired,
)
from meshd.core.answers import RequestRefusal
from meshd.core.job_requests import JobCancellation, JobDeletion, JobRetry, JobSubmission
from meshd.core.requests import HostFacts, RequestCaller
from meshd.daemon import handlers
from meshd.node.recording.events import decode_event, encode_event
from meshd.node.recording.tags import TAGS
from meshd.node.requests import dispatcher
from meshd.node.requests.job_acceptance import ANSWER_S
from protocols.jobspec import ShardSpec
from protocols.types import HOUR, SECOND
from sim.engine.requests import ClientRequest, RequestWatcher
from tests.node.requests.job_calls import cancelled, spec_of, submit
from tests.node.requests.request_table import HeapMesh, Row, done

SPEC = msgspec.msgpack.encode(spec_of())


@pytest.fixture
async def mesh(monkeypatch):
    mesh = HeapMesh(monkeypatch)
    await mesh.start(Row(None, "", "", "abc", {}))
    mesh.world.run_until(mesh.world.now + SECOND)
    return mesh


async def at_once(mesh, *bodies):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    for body in bodies:
        mesh.world.requests.ask(ClientRequest("a", body, "a request"), watcher)
    await mesh.until(lambda: len(answers) == len(bodies))
    return answers


def refusals(effects):
    return [(each.id, each.outcome.code) for each in effects if isinstance(each, RequestAnswered)]


@pytest.mark.parametrize("strict_s", [None, 5.0])
async def test_simultaneous_submissions_all_get_the_one_accepted_job(mesh, strict_s):
    spec = msgspec.msgpack.encode(spec_of(guardians=3))
    answers = await at_once(mesh, *[JobSubmission("x", spec, is_named=True, strict_s=strict_s)] * 4)
    assert [each.existing for each in answers] == [False, True, True, True]
    assert {(each.job, each.warnings) for each in answers} == {(answers[0].job, ())}


async def test_of_simultaneous_retries_one_starts_an_attempt(mesh):
    await cancelled(mesh, sink=mesh.id_of("b"))
    answers = await at_once(mesh, JobRetry("x"), JobRetry("x"))
    assert sorted(getattr(each, "code", "ok") for each in answers) == ["not-retryable", "ok"]


async def test_a_retry_is_refused_if_a_cancellation_has_just_released_its_files(mesh):
    shard = ShardSpec(input=mesh.world.store("a", b"input"), command=("sleep", "50"))
    await cancelled(mesh, shards=(shard,))
    await mesh.until(lambda: shard.input not in mesh.node("a").blobs.pins)
    (answer,) = await at_once(mesh, JobRetry("x"))  # Its host's facts report nothing missing.
    assert getattr(answer, "code", "ok") == "blob-missing"


async def test_a_submission_is_refused_if_a_cancellation_has_just_released_its_files(mesh):
    shard = ShardSpec(input=mesh.world.store("a", b"input"), command=("sleep", "50"))
    await cancelled(mesh, shards=(shard,))
    await mesh.until(lambda: shard.input not in mesh.node("a").blobs.pins)
    spec = msgspec.msgpack.encode(spec_of(shards=(shard,)))
    (answer,) = await at_once(mesh, JobSubmission("y", spec))
    assert getattr(answer, "code", "ok") == "blob-missing"


async def test_a_retry_and_a_removal_do_not_both_succeed(mesh):
    await cancelled(mesh, sink=mesh.id_of("b"))
    answers = await at_once(mesh, JobRetry("x"), JobDeletion("x"))
    assert sum(isinstance(each, RequestRefusal) for each in answers) == 1


async def test_the_removal_of_all_ended_jobs_leaves_running_ones_and_other_users_alone(mesh):
    await cancelled(mesh, "theirs")
    mesh.call_as(RequestCaller("user", is_owner=False, sees_all=False))
    await cancelled(mesh, "first")
    await cancelled(mesh, "second")
    done(await submit(mesh, "running"))
    (answer,) = await at_once(mesh, JobDeletion(None))
    assert [(each.name, each.pending) for each in answer.jobs] == [("first", ()), ("second", ())]


async def test_an_answer_follows_the_write_of_its_job(mesh):
    effects = mesh.node("a").handle(RequestMade(1, JobSubmission("x", SPEC)), mesh.world.now)
    kinds = list(map(type, effects))
    assert kinds.index(Persist) < kinds.index(RequestAnswered)


async def test_a_waiting_request_has_a_place_and_a_deadline_that_no_step_shortens(mesh):
    node = mesh.node("a")
    now = mesh.world.now
    mesh.patch(dispatcher, "OPEN_REQUESTS_MAX", 1)
    mesh.patch(node.scheduler.coordinator, "submit", lambda *_: [])
    assert refusals(node.handle(RequestMade(1, JobSubmission("x", SPEC)), now)) == []
    assert refusals(node.handle(RequestMade(2, JobCancellation("x")), now)) == [(2, "busy")]
    node.handle(ClockStepped(HOUR), now + HOUR)
    deadline = now + HOUR + round(ANSWER_S * SECOND)
    assert refusals(node.handle(TimerFired(), deadline - 1)) == []
    assert refusals(node.handle(TimerFired(), deadline)) == [(1, "time-out")]
    assert not node.requests.open and node.requests.next_deadline() is None


async def test_a_stalled_node_does_not_time_out_a_job_that_it_accepts(mesh):
    node = mesh.node("a")
    spec = msgspec.msgpack.encode(spec_of(guardians=3))
    assert refusals(node.handle(RequestMade(1, JobSubmission("x", spec)), mesh.world.now)) == []
    effects = node.handle(TimerFired(), mesh.world.now + round(2 * ANSWER_S * SECOND))
    (answer,) = (each for each in effects if isinstance(each, RequestAnswered))
    done(answer.outcome)


async def test_a_bug_in_a_check_fails_only_its_request_if_the_driver_reports_it(mesh):
    node = mesh.node("a")
    mesh.patch("meshd.node.requests.job_cancellation.find_job", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        node.handle(RequestMade(1, JobCancellation("x")), mesh.world.now)
    faults = []
    node.requests.on_fault = faults.append
    effects = node.handle(RequestMade(2, JobCancellation("x")), mesh.world.now)
    assert refusals(effects) == [(2, "internal")] and len(faults) == 1


@pytest.mark.parametrize(
    "event",
    [
        RequestMade(1, JobSubmission("x", SPEC, strict_s=2.0), RequestCaller("user")),
        RequestMade(2, JobRetry("x"), facts=HostFacts(store_refusal=RequestRefusal("a", "b"))),
        RequestMade(3, JobCancellation("x")),
        RequestMade(4, JobDeletion(None)),
        JobSubmitted("x", SPEC),
        JobRetried("x"),
        JobCancelled("x"),
        JobForgotten("x"),
    ],
)
def test_requests_and_the_events_of_earlier_recordings_decode(event):
    assert decode_event(TAGS[type(event)], encode_event(event), {}) == event


def test_no_handler_changes_a_job_without_a_request():
    events = re.compile(r"\bJob(Submitted|Retried|Cancelled|Forgotten)\b")
    paths = sorted(Path(handlers.__file__).parent.glob("*.py"))
    assert paths and [path.name for path in paths if events.search(path.read_text())] == []
