"""Work stays with its operator by default: a, c and e are ours, and b and d are theirs."""

from dataclasses import replace

import pytest

from meshd.core import RequestAnswered
from meshd.core.answers import RequestRefusal
from meshd.core.trust.policy import TrustPolicy
from meshd.node.requests import job_operator
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.placement.constraints import PlacementConstraints
from protocols.cid import cid_of
from protocols.job import ResultReady
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import SECOND
from sim.invariants.invariant import Violation
from tests.scheduler.jobs.guarded_jobs import full_mesh, guardians_at, status_at, submit

pytestmark = pytest.mark.long


def shared(names="abcde"):
    return full_mesh(names, operators=2)


def reconfigure(world, name, **config):
    host = world.host(name)
    host.config = replace(host.config, **config)
    world.kill(name)
    world.restart(name)
    world.run_for(10 * SECOND)


def spec_of(world, on="", sink="a", operator="", spread="", **keys):
    nodes = tuple(world.host(name).id for name in on)
    return JobSpec(
        "work",
        "onnx",
        tuple(ShardSpec(command=(str(number),)) for number in range(10)),
        sink=world.host(sink).id,
        placement=PlacementSpec(operator=operator, nodes=nodes, spread=spread),
        **{"estimate_s": 2.0, **keys},
    )


def run(world, id="", **keys):
    """Submit a job at a as a user does, and return its id once it has had time to complete."""
    job = world.submit("a", spec_of(world, **keys), id=id)
    world.run_for(30 * SECOND)
    return job


def makers(world, job, at="a"):
    view = world.node(at).scheduler.find(job)
    assert view.row.status is JobStatus.COMPLETED
    return "".join(sorted({world.name_of(row.holder) for row in view.rows if row.holder}))


def refusals(world):
    """Return a list that collects the code and the message of each refused request."""
    found = []
    for host in world.hosts.values():
        handle = host.node.handle

        def watch(event, now, handle=handle):
            effects = handle(event, now)
            answers = (each.outcome for each in effects if type(each) is RequestAnswered)
            found.extend(f"{a.code}: {a.message}" for a in answers if type(a) is RequestRefusal)
            return effects

        host.node.handle = watch
    return found


@pytest.mark.parametrize("keys", [{}, {"verify": "vote:3"}, {"speculate": True}])
def test_by_default_no_other_operator_runs_or_guards_a_job(keys):
    world = shared()
    job = run(world, **keys)
    assert makers(world, job) == "ace"
    assert [name for name in "abcde" if status_at(world, name, job)] == list("ace")


@pytest.mark.parametrize("keys", [{"operator": "any"}, {"spread": "operators"}])
def test_a_job_that_says_so_uses_all_operators_and_is_stored_as_every_release_reads_that(keys):
    world = shared("abc")
    job = run(world, **keys)
    assert "b" in makers(world, job)
    assert world.node("b").scheduler.find(job).row.spec.placement.operator == ""


@pytest.mark.parametrize("operators", [0, 1])
@pytest.mark.parametrize("operator", ["", "any"])
def test_nothing_is_confined_in_a_mesh_without_other_operators(operators, operator):
    world = full_mesh("abc", operators=operators)
    job = run(world, operator=operator)
    assert (makers(world, job), world.job(job).row.spec.placement) == ("abc", PlacementSpec())


def test_an_open_node_confines_nothing_although_certificates_differ():
    world = shared("abc")
    certificate = world.host("a").config.trust.certificate
    reconfigure(world, "a", trust=TrustPolicy(certificate=certificate))
    job = run(world, on="b")
    assert (makers(world, job), world.job(job).row.spec.placement.operator) == ("b", "")


def test_a_job_stays_when_a_guardian_that_trusts_more_operators_takes_it_over():
    world = shared()
    trust = world.host("a").config.trust
    reconfigure(world, "a", trust=replace(trust, operators=trust.operators[:1]))
    job = world.submit("a", spec_of(world, estimate_s=5.0))
    world.run_for(2 * SECOND)
    assert guardians_at(world, "a", job) == list("ace")
    world.kill("a")
    world.run_for(250 * SECOND)
    assert makers(world, job, at="c") == "ce"
    assert world.name_of(world.node("c").scheduler.find(job).sink) in "ce"


def test_a_stored_job_without_an_operator_still_finishes_on_the_nodes_that_it_names():
    world = shared("abc")
    job = submit(world, "a", "old", spec_of(world, on="b"))
    world.run_for(SECOND)
    reconfigure(world, "a")
    world.run_for(60 * SECOND)
    assert makers(world, job) == "b"


@pytest.mark.parametrize(
    ("keys", "reason"),
    [({"on": "ab"}, "another operator owns b"), ({"verify": "vote:3"}, "asks for")],
)
def test_a_job_that_needs_their_nodes_is_refused_with_the_remedy(keys, reason):
    world = shared("abc")
    told = refusals(world)
    run(world, **keys)
    (message,) = told
    assert message.startswith("no-candidates") and reason in message
    assert 'set placement.operator to "any"' in message
    assert "b" in makers(world, run(world, operator="any", **keys))


def test_other_operators_are_not_suggested_if_they_would_not_help():
    world = shared("abc")
    told = refusals(world)
    run(world, verify="vote:9")
    assert told and "operator" not in told[0]


def test_a_confined_job_does_not_stand_for_an_earlier_one_that_could_leave():
    world = shared("abc")
    told = refusals(world)
    for operator in ("any", "any", ""):
        run(world, "x", operator=operator)
    (message,) = told
    assert message.startswith("job-exists") and "any operator" in message


def test_a_named_sink_of_theirs_gets_the_results_and_nothing_else():
    world = shared()
    job = run(world, sink="b")
    assert makers(world, job) == "ace" and status_at(world, "b", job) is None
    assert len(world.node("b").scheduler.sink.results_of(job)) == 10


@pytest.mark.parametrize(
    ("first", "second", "is_reused"),
    [
        ({}, {}, True),
        ({"operator": "any"}, {}, False),
        ({"sink": "b"}, {}, False),
        ({"sink": "b"}, {"sink": "b"}, True),
    ],
)
def test_results_are_reused_only_from_nodes_that_the_job_allows(first, second, is_reused):
    world = shared()
    job = run(world, reuse=run(world, **first), **second)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
    assert {bool(row.reused) for row in world.job(job).rows} == {is_reused}


@pytest.mark.parametrize(("operator", "is_fetched"), [("", False), ("any", True)])
def test_a_sink_takes_no_result_from_an_operator_that_the_job_does_not_allow(operator, is_fetched):
    world = shared()
    job = world.submit("a", spec_of(world, operator=operator, estimate_s=100.0))
    world.run_for(SECOND)
    scheduler = world.node("a").scheduler
    theirs = world.host("b").id
    ready = ResultReady(job, 0, 1, 0, "work", 10, cid_of(b"a pickle"), theirs, world.host("a").id)
    scheduler._on_ready(theirs, ready, world.now)
    assert bool(scheduler.sink.expected) is is_fetched


def test_a_node_that_takes_only_its_operators_work_is_neither_used_nor_usable():
    world = shared("abcd")
    reconfigure(world, "b", work=replace(world.host("b").config.work, foreign=False))
    told = refusals(world)
    job = run(world, operator="any")
    assert makers(world, job) == "acd" and status_at(world, "b", job) is None
    run(world, operator="any", on="b")
    assert "--accept-jobs yes" in told[0]
    refusal = world.node("b").scheduler.runner.policy_refusal
    assert [refusal(world.host(name).id, "onnx") for name in "ad"] == ["remote-not-allowed", ""]


@pytest.mark.parametrize(
    ("owner", "name", "stub", "invariant"),
    [
        (job_operator, "default_operator", lambda _: "", "stays with its operator by default"),
        (PlacementConstraints, "_operator", lambda *_: lambda *_: "", "runs on its operator's"),
    ],
)
def test_the_simulator_catches_work_that_leaves(monkeypatch, owner, name, stub, invariant):
    monkeypatch.setattr(owner, name, stub)
    with pytest.raises(Violation, match=invariant):
        run(shared())
