"""Tests, in simulated time, how a coordinator asks holders about their runs."""

import pytest
from msgspec.structs import replace

import protocols
from meshd.core import JobCancelled, RunsWanted, ShardFinished, ShardLogged
from meshd.core.requests import RequestCaller
from meshd.node.requests import job_runs
from meshd.scheduler.jobs import run_queries
from meshd.scheduler.jobs.coordinator import splitter
from meshd.scheduler.jobs.holder import stopped_runs
from meshd.scheduler.placement.messenger import JobMessenger
from protocols.fixed_texts import tail_heading
from protocols.job import LogOutput
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.runs import AskRuns, ReportedRun, RunsReport
from protocols.types import SECOND, NodeId
from sim.engine.modelled_shards import HostWorkers
from sim.engine.requests import ClientRequest
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.scheduler.jobs import passing_fleets
from tests.scheduler.jobs.run_inspection import inspect
from tests.scheduler.zones.zone_worlds import ONE_RING, mesh


@pytest.fixture
def sent(monkeypatch) -> list[type]:
    """The types of the messages about logs and runs that any node has sent."""
    types = []
    send = JobMessenger.send

    def noted(self, node, message, *rest, **more):
        if isinstance(message, AskRuns | RunsReport | LogOutput):
            types.append(type(message))
        return send(self, node, message, *rest, **more)

    monkeypatch.setattr(JobMessenger, "send", noted)
    return types


def running(shards: int = 1, slots: int = 1):
    """Return a world and a job whose shards have been on a satellite for ten seconds."""
    world = passing_fleets.fleet({"ground": 0, "sat": slots}, sat=0)
    parts = tuple(ShardSpec(world.store("ground", bytes([n]))) for n in range(shards))
    keys = {"estimate_s": 1_000, "deadline_s": 6_000, "guardians": 1}
    model = world.store("ground", b"model")
    spec = JobSpec("job", "onnx", parts, model=model, limits=Limits(wall_s=3_000), **keys)
    job = world.submit("ground", spec)
    world.run_for(10 * SECOND)
    return world, job


def states(answer) -> list[tuple[str, int]]:
    return sorted((each.run.state, round(each.run.ran_ns / SECOND)) for each in answer.runs)


def cancel(world: World, job, at: str = "ground") -> None:
    world.inject(world.host(at), JobCancelled(job))
    world.run_for(3 * SECOND)


def test_running_is_told_from_queued_with_one_question(sent) -> None:
    world, job = running(2)
    answer = inspect(world, job)
    assert (states(answer), answer.warnings) == ([("queued", 0), ("running", 10)], ())
    assert sent == [AskRuns, RunsReport]


def test_a_stopped_run_keeps_its_output_and_sends_nothing_until_someone_asks(sent) -> None:
    world, job = running()
    (held,) = world.node("sat").scheduler.runner.held.values()
    cancel(world, job)
    world.deliver(world.host("sat"), ShardLogged(held.run, "last words"))
    world.run_for(10 * SECOND)
    assert sent == []
    answer = inspect(world, job)
    assert (states(answer), answer.runs[0].run.tail) == ([("stopped", 10)], b"last words")
    world.node("sat").scheduler.runner.stopped.by_run.clear()  # as after a restart
    world.run_for(SECOND)
    assert inspect(world, job).runs[0].run == answer.runs[0].run


def test_the_heading_of_a_tail_reaches_the_coordinator_in_fields() -> None:
    world, job = running()
    (held,) = world.node("sat").scheduler.runner.held.values()
    texts = ("é\n", f"{tail_heading('output')}last words\n")
    for text in texts:
        world.deliver(world.host("sat"), ShardLogged(held.run, text))
    world.run_for(3 * SECOND)
    log = world.node("ground").scheduler.coordinator.store.jobs[job].log
    assert [line.is_tail for line in log.lines] == [False, True]
    cancel(world, job)
    for text in texts:
        world.deliver(world.host("sat"), ShardLogged(held.run, text))
    assert inspect(world, job).runs[0].headings == (3,)
    (query,) = world.node("ground").scheduler.run_queries._queries.values()
    assert query.answer[1].headings == ((3,),)


def test_headings_are_sought_in_a_tail_only_if_its_report_names_none() -> None:
    run = ReportedRun(0, 1, "running", 0, tail_heading("output").encode())
    report = RunsReport("job", None, True, None, (run,))
    assert report.entries == [(run, (0,))]
    assert replace(report, headings=((7,),)).entries == [(run, (7,))]


def test_an_earlier_lease_gives_its_output_but_not_the_state_of_its_shard() -> None:
    world, job = running()
    earlier = stopped_runs.StoppedRun((job, 0, 9), world.host("ground").id, SECOND)
    world.node("sat").scheduler.runner.stopped.by_run["other"] = earlier
    assert states(inspect(world, job)) == [("running", 10), ("stopped", 1)]
    assert states(inspect(world, job, tails=False)) == [("running", 10)]


def test_a_holder_out_of_contact_is_named_and_answers_once_at_its_next_pass(sent) -> None:
    world, job = running()
    for second in (100, 200):
        world.run_until(second * SECOND)
        answer = inspect(world, job)
        assert answer.runs == () and answer.warnings[0].startswith("sat: out of contact until")
    world.run_until(700 * SECOND)
    assert sent == [AskRuns, RunsReport]
    answer = inspect(world, job)
    assert states(answer) == [("running", 595)] and "showing the answer of" in answer.warnings[0]


def test_a_silent_holder_is_asked_again_and_then_named(sent, monkeypatch) -> None:
    monkeypatch.setattr(run_queries.RunQueries, "on_question", lambda *_: [])
    assert inspect(*running()).warnings == ("sat: no answer in time; try again",)
    assert sent == [AskRuns] * job_runs.ROUNDS


def test_neither_another_node_nor_another_user_learns_of_a_run(monkeypatch) -> None:
    world, job = running()
    queries = world.node("sat").scheduler.run_queries
    (reply,) = queries.on_question(NodeId("other"), AskRuns(job, None, True), world.now)
    assert protocols.JOB.decode(reply.payload).runs == ()
    relayed = AskRuns(job, None, True, world.host("ground").id)
    assert queries.on_question(NodeId("other"), relayed, world.now) == []
    monkeypatch.setattr(ClientRequest, "caller", RequestCaller("u", is_owner=False, sees_all=False))
    assert inspect(world, job).code in ("capability-refused", "unknown-job")


def test_output_that_is_in_flight_when_the_job_ends_is_kept() -> None:
    world, job = running()
    (held,) = world.node("sat").scheduler.runner.held.values()
    world.deliver(world.host("sat"), ShardLogged(held.run, "late"))
    cancel(world, job)
    (line,) = world.node("ground").scheduler.coordinator.log(job).lines
    assert line.text == "late" and line.at > world.job(job).row.ended_at


def test_each_limit_is_reported(monkeypatch) -> None:
    monkeypatch.setattr(HostWorkers, "tail", lambda *_: "x" * 20_000)
    monkeypatch.setattr(stopped_runs, "STOPPED_RUNS_MAX", 0)
    monkeypatch.setattr(run_queries, "QUERIES_MAX", 1)
    world, job = running(3, slots=3)
    answer = inspect(world, job)
    assert sorted(len(each.run.tail) for each in answer.runs) == [0, 12_288, 12_288]
    assert "not every run fits" in answer.warnings[0]
    assert [(each.row, len(each.run.tail)) for each in inspect(world, job, 2).runs] == [(2, 12_288)]
    first = RunsWanted(world.host("sat").id, AskRuns(job, None, True))
    assert world.node("ground").scheduler.run_queries.answer_to(first) is None
    cancel(world, job)
    assert "no run is remembered" in inspect(world, job).warnings[0]
    monkeypatch.setattr(job_runs, "ASKED_HOLDERS_MAX", 0)
    assert "only 0 of the job's nodes were asked" in inspect(world, job).warnings[0]


@pytest.mark.long
@pytest.mark.extended
def test_the_host_of_a_child_job_relays_even_after_the_job_has_ended(monkeypatch) -> None:
    monkeypatch.setattr(splitter, "CHILD_SHARDS_MAX", 4)
    world, (home, *_) = mesh(ONE_RING)
    job = submit_job(world, Submit(source=home, sink=home, shards=8, estimate_s=25.0))
    world.run_for(8 * SECOND)
    assert world.node(home).scheduler.coordinator.store.jobs[job].split
    before = inspect(world, job, at=home)
    held = [number for number, row in enumerate(world.job(job).rows) if row.phase == "held"]
    assert ([each.row for each in before.runs], before.warnings) == (held, ())
    begun = [(each.row, each.node) for each in before.runs if each.run.state == "running"]
    assert len({node for _, node in begun}) > 1
    cancel(world, job, home)
    assert [(each.row, each.node) for each in inspect(world, job, at=home).runs] == begun
    (only,) = inspect(world, job, begun[-1][0], home).runs
    assert (only.row, only.node, only.run.state) == (*begun[-1], "stopped")


def split(monkeypatch):
    """Return a world, a split job, the nodes (home first), and a child's holder and shard."""
    monkeypatch.setattr(splitter, "CHILD_SHARDS_MAX", 4)
    world, (home, *names) = mesh(ONE_RING)
    job = submit_job(world, Submit(source=home, sink=home, shards=8, estimate_s=25.0))
    world.run_for(8 * SECOND)
    name, held = next(
        (name, held)
        for name in names
        for held in world.node(name).scheduler.runner.held.values()
        if held.state.value == "running"
        if held.scheduler != world.host(name).id
    )
    return world, job, (home, *names), name, held


@pytest.mark.long
@pytest.mark.extended
def test_the_log_of_a_split_job_tells_a_retry_from_the_first_run(monkeypatch) -> None:
    world, job, (home, *names), name, held = split(monkeypatch)
    world.deliver(world.host(name), ShardLogged(held.run, "first"))
    world.run_for(SECOND)
    world.deliver(world.host(name), ShardFinished(held.run, "command-failed", "exit code 1"))
    log = world.node(home).scheduler.coordinator.log(job)
    for _ in range(40):
        world.run_for(SECOND)
        for each in (home, *names):
            for retry in list(world.node(each).scheduler.runner.held.values()):
                if retry.lease[:2] == held.lease[:2] and retry.lease != held.lease:
                    world.deliver(world.host(each), ShardLogged(retry.run, "second"))
        if len(log.lines) > 1:
            break
    assert {(line.text, line.failures) for line in log.lines} == {("first", 0), ("second", 1)}
