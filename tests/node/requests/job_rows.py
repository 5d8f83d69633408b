"""The rows of the table of requests that submit, cancel, retry and remove jobs."""

from unittest.mock import AsyncMock

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import NodeCondition
from meshd.cluster.directory import Directory
from meshd.core import JobRetried
from meshd.core.answers import RequestRefusal
from meshd.core.job_requests import RunsInspection, StartPrediction, WorkerSubmission
from meshd.core.requests import NODE_OWNER, RequestCaller
from meshd.node.requests import (
    dispatcher,
    job_acceptance,
    job_admission,
    job_cancellation,
    job_lookup,
    job_operator,
    job_retry,
    job_sizes,
    job_submission,
)
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.features import NODE_FEATURES, SANDBOX
from protocols.gpus import NodeGpus
from protocols.jobspec import Limits, OutputsOf, PlacementSpec, ShardSpec
from tests.node.requests.job_calls import (
    cancel,
    cancelled,
    completed,
    known,
    on,
    remove,
    retry,
    spec_of,
    submit,
    withdrawn,
)
from tests.node.requests.request_table import done, row

USER = RequestCaller("user", is_owner=False, sees_all=False)
CLIENT = RequestCaller("client", is_owner=False, is_client=True)
FULL_DISK = RequestRefusal("disk-full", "the disk has no room")


def never_decide(mesh) -> None:
    mesh.patch(job_acceptance, "ANSWER_S", 0.05)
    mesh.patch(mesh.node("a").scheduler.coordinator, "submit", lambda *_: [])


def never_cancel(mesh) -> None:
    mesh.patch(job_cancellation, "ANSWER_S", 0.1)
    mesh.patch(job_cancellation, "REPEAT_S", 0.05)
    mesh.patch(mesh.node("a").scheduler.coordinator, "cancel", lambda *_: [])


def never_place(mesh) -> None:
    """Have the nodes ignore offers, so that a job neither runs nor fails."""
    mesh.patch(type(mesh.node("a").scheduler.runner), "on_offer", lambda *_: [])


async def follow(mesh):
    return await submit(mesh, "y", outputs_of=OutputsOf("x"))


async def guarded_at_b(mesh) -> None:
    done(await submit(mesh, guardians=3))
    await known(mesh, JobStatus.RUNNING, at="b")


async def failed_follower(mesh) -> None:
    done(await submit(mesh, publish="tiles"))
    done(await follow(mesh))
    done(await cancel(mesh))
    await known(mesh, JobStatus.FAILED, "y")


# --- submission -----------------------------------------------------------------------------------


@row("ok", "x is on 1 disk")
async def job_with_too_few_guardians(mesh):
    return await submit(mesh, guardians=3)


@row("ok", "")
async def repeated_submission(mesh):
    done(await submit(mesh))
    return await submit(mesh)


@row("busy", "try again later")
async def too_many_open_requests(mesh):
    mesh.patch(dispatcher, "OPEN_REQUESTS_MAX", 0)
    return await submit(mesh)


@row("bad-job-id", "'a b' is not a valid job id")
async def job_id_with_a_space(mesh):
    return await submit(mesh, "a b")


@row("bad-job", "$.deadline_s")
async def negative_deadline(mesh):
    return await submit(mesh, deadline_s=-1.0)


@row("bad-job", "one name for each shard")
async def too_many_input_names(mesh):
    return await submit(mesh, input_names=("p", "q"))


@row("bad-job", "in a lattice")
async def too_many_shards(mesh):
    mesh.patch(job_admission, "SHARDS_MAX", 0)
    return await submit(mesh)


@row("bad-job", "reserved for the outputs of one job")
async def prefix_in_a_folder_of_outputs(mesh):
    return await submit(mesh, publish="tiles/cut@0123abcd")


@row("blob-missing", "put them first")
async def job_without_its_blob(mesh):
    mesh.assume(missing_blobs=(cid_of(b"input"),))
    return await submit(mesh)


@row("disk-full", "no room")
async def job_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await submit(mesh)


async def submit_worker(mesh):
    return await mesh.ask("a", WorkerSubmission("x-1", msgspec.msgpack.encode(spec_of())), "")


@row("disk-full", "no room")
async def worker_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await submit_worker(mesh)


@row("book-full", "to add a worker")
async def worker_beside_too_many_jobs(mesh):
    mesh.patch("meshd.scheduler.jobs.coordinator.coordinator.JOBS_MAX", 0)
    return await submit_worker(mesh)


@row("book-full", "book-full")
async def too_many_running_jobs(mesh):
    mesh.patch("meshd.scheduler.jobs.coordinator.coordinator.JOBS_MAX", 0)
    return await submit(mesh)


@row("job-exists", "a different job has the id x")
async def different_job_with_a_used_id(mesh):
    done(await submit(mesh))
    return await submit(mesh, name="other")


@row("job-exists", "a different job has the id x")
async def same_job_of_another_user(mesh):
    done(await submit(mesh))
    mesh.call_as(USER)
    return await submit(mesh)


@row("job-exists", "may run on the nodes of any operator")
async def confined_job_with_the_id_of_a_shared_one(mesh):
    done(await submit(mesh, placement=PlacementSpec(operator="any")))
    mesh.patch(job_operator, "default_operator", lambda _: "ours")
    return await submit(mesh)


@row("job-exists", "other nodes have taken it over")
async def id_of_a_job_that_has_moved(mesh):
    mesh.patch(mesh.node("a").scheduler.catalogue, "has_departed", lambda job: True)
    return await submit(mesh)


@row("withdrawn", "before any shard ran")
async def strict_job_without_guardians(mesh):
    return await withdrawn(mesh)


@row("not-durable", "keeps running")
async def strict_repetition_of_a_fragile_job(mesh):
    done(await submit(mesh, guardians=3))
    return await withdrawn(mesh)


@row("withdrawn", "before any shard ran")
async def strict_repetition_of_a_job_that_is_then_withdrawn(mesh):
    await withdrawn(mesh)
    (view,) = mesh.node("a").scheduler.catalogue.named("x")
    mesh.patch(job_submission, "earlier_submission", lambda *_: view)
    return await withdrawn(mesh)


@row("time-out", "not accepted within")
async def job_that_is_never_decided(mesh):
    never_decide(mesh)
    return await submit(mesh)


@row("outcome-unknown", "may still run")
async def strict_job_that_is_never_decided(mesh):
    never_decide(mesh)
    return await withdrawn(mesh)


# --- placement ------------------------------------------------------------------------------------


@row("no-candidates", "--constellation")
async def sunlight_without_orbits(mesh):
    return await submit(mesh, placement=PlacementSpec(sunlit=True))


@row("starts-too-late", "tomorrow")
async def pass_after_the_deadline(mesh):
    prediction = StartPrediction(refusal=RequestRefusal("starts-too-late", "it starts tomorrow"))
    mesh.patch("meshd.daemon.handlers.jobs.plan_start", AsyncMock(return_value=prediction))
    return await submit(mesh, prediction=prediction)


@row("unknown-operator", "no operator 'acme'")
async def unknown_operator(mesh):
    return await submit(mesh, placement=PlacementSpec(operator="acme"))


@row("no-candidates", "another operator owns b", "ab")
async def named_node_of_another_operator(mesh):
    mesh.patch(Directory, "is_shared", True)
    mesh.patch(job_operator, "operator_of", lambda _, node: node)
    return await submit(mesh, placement=PlacementSpec(nodes=(mesh.id_of("b"),)))


@row("no-candidates", "asks for 3", "ab")
async def three_votes_on_two_nodes(mesh):
    return await submit(mesh, verify="vote:3")


@row("no-candidates", "asks for 3", "abc")
async def three_votes_on_two_named_nodes(mesh):
    return await submit(mesh, verify="vote:3", placement=on(mesh, "ab"))


@row("no-candidates", "start one with --allow-command", a={"allow_command": False})
async def command_that_no_node_allows(mesh):
    return await submit(mesh)


@row("no-candidates", "b would need --allow-command", "ab", b={"allow_command": False})
async def command_on_a_node_without_commands(mesh):
    return await submit(mesh, placement=on(mesh, "b"))


@row("no-candidates", "b would need --accept-jobs yes", "ab", b={"accept_jobs": "no"})
async def job_on_a_closed_node(mesh):
    return await submit(mesh, placement=on(mesh, "b"))


@row("ok", "", a={"accept_jobs": "no"})
async def own_job_on_a_closed_node(mesh):
    return await submit(mesh, placement=on(mesh, "a"))


@row("no-candidates", "b would need --slots", "ab", b={"slots": 0})
async def job_on_a_node_without_slots(mesh):
    return await submit(mesh, placement=on(mesh, "b"))


@row("no-candidates", "gpu")
async def label_that_no_node_has(mesh):
    return await submit(mesh, placement=PlacementSpec(labels=("gpu",)))


@row("no-candidates", "start it with --sandbox basic")
async def host_network_on_a_strict_node(mesh):
    mesh.patch(job_admission, "advertised_by", lambda *_: (*NODE_FEATURES, f"{SANDBOX}strict"))
    return await submit(mesh, network="host")


@row("no-candidates", "lower limits.cores")
async def more_cores_than_slots(mesh):
    return await submit(mesh, limits=Limits(cores=8, reserved_mb=64))


@row("no-candidates", "may run it has; start a node on a machine with")
async def gpu_in_a_mesh_without_any(mesh):
    return await submit(mesh, limits=Limits(gpus=1))


@row("no-candidates", "has 1 GPU of 100 MB; lower limits.gpus")
async def more_gpus_than_any_node_has(mesh):
    mesh.patch(job_sizes, "installed_gpus_in", lambda features: NodeGpus(1, 100))
    return await submit(mesh, limits=Limits(gpus=2))


@row("bad-job", "give a command its GPU with --gpus 1")
async def command_with_the_accelerator_cuda(mesh):
    return await submit(mesh, kind="command", accelerator="cuda")


@row("no-candidates", "the nodes offer 3.11")
async def python_that_no_node_has(mesh):
    mesh.patch(job_admission, "pythons_in", lambda features: ["3.11"])
    return await submit(mesh, python="3.99")


@row("no-candidates", "must be upgraded; until then, choose another sink")
async def sink_that_is_too_old(mesh):
    mesh.patch(Cluster, "obstacle", lambda *_: NodeCondition.TOO_OLD)
    return await submit(mesh, sink=mesh.id_of("a"))


@row("no-candidates", "must be upgraded; until then, leave it out")
async def job_on_a_node_that_is_too_old(mesh):
    mesh.patch(Cluster, "obstacle", lambda *_: NodeCondition.TOO_OLD)
    return await submit(mesh, placement=PlacementSpec(nodes=(mesh.id_of("a"),)))


# --- following and reuse --------------------------------------------------------------------------


@row("capability-refused", "a libp2p client")
async def following_as_a_libp2p_client(mesh):
    mesh.call_as(CLIENT)
    return await follow(mesh)


@row("capability-refused", "another user's job")
async def following_another_user(mesh):
    done(await submit(mesh, publish="tiles"))
    mesh.call_as(USER)
    return await follow(mesh)


@row("unknown-job", "never accepted")
async def following_a_withdrawn_job(mesh):
    await withdrawn(mesh, publish="tiles")
    return await follow(mesh)


@row("bad-job", "publishes nothing")
async def following_a_job_without_outputs(mesh):
    done(await submit(mesh))
    return await follow(mesh)


@row("unknown-job", "if you mean x10")
async def following_a_prefix(mesh):
    mesh.call_as(NODE_OWNER)
    done(await submit(mesh, "x10", publish="tiles"))
    return await follow(mesh)


@row("not-reusable", "a libp2p client")
async def reuse_as_a_libp2p_client(mesh):
    mesh.call_as(CLIENT)
    return await submit(mesh, "y", reuse="x")


@row("unknown-job", "here to reuse")
async def reuse_of_an_unknown_job(mesh):
    return await submit(mesh, "y", reuse="x")


@row("ok", "x is still running")
async def reuse_of_a_running_job(mesh):
    done(await submit(mesh))
    return await submit(mesh, "y", reuse="x")


@row("not-reusable", "was submitted at a", "abc")
async def reuse_at_another_node(mesh):
    await guarded_at_b(mesh)
    return await submit(mesh, "y", "b", reuse="x")


@row("not-reusable", "another user's job")
async def reuse_of_another_user(mesh):
    done(await submit(mesh))
    mesh.call_as(RequestCaller("manager", is_owner=False))
    return await submit(mesh, "y", reuse="x")


# --- cancellation ---------------------------------------------------------------------------------


@row("ok", "", "abc")
async def cancellation_at_a_follower(mesh):
    await guarded_at_b(mesh)
    return await cancel(mesh, at="b")


@row("unknown-job", "`meshd job ls` lists them")
async def cancellation_of_an_unknown_job(mesh):
    return await cancel(mesh)


@row("unknown-job", "removed by the daemon's owner at a")
async def cancellation_of_a_removed_job(mesh):
    await cancelled(mesh)
    done(await remove(mesh))
    return await cancel(mesh)


@row("ambiguous-job", "matches 2 jobs")
async def cancellation_by_an_ambiguous_prefix(mesh):
    mesh.call_as(NODE_OWNER)
    done(await submit(mesh, "x1"))
    done(await submit(mesh, "x2"))
    return await cancel(mesh)


@row("ambiguous-job", "2 jobs have the id")
async def cancellation_by_an_ambiguous_id(mesh):
    scheduler = mesh.node("a").scheduler
    done(await submit(mesh, "x1"))
    done(await submit(mesh, "x2"))
    both = scheduler.catalogue.named("x1") + scheduler.catalogue.named("x2")
    mesh.patch(scheduler.catalogue, "named", lambda job: both)
    return await cancel(mesh)


@row("capability-refused", "the job x is not yours")
async def cancellation_of_a_job_of_another_user(mesh):
    done(await submit(mesh))
    mesh.call_as(USER)
    return await cancel(mesh)


@row("not-running", "it was cancelled")
async def second_cancellation(mesh):
    await cancelled(mesh)
    return await cancel(mesh)


@row("other-operator", "ask that operator to cancel it")
async def cancellation_for_another_operator(mesh):
    done(await submit(mesh))
    mesh.patch(mesh.node("a").scheduler.ownership, "has_say", lambda *_: False)
    return await cancel(mesh)


@row("not-leading", "does not guard it", "ab")
async def cancellation_at_a_restored_node(mesh):
    done(await submit(mesh))
    view = await known(mesh, JobStatus.RUNNING)
    mesh.node("a").scheduler.recovery.led_elsewhere[view.job] = (view, mesh.id_of("b"))
    return await cancel(mesh)


@row("not-leading", "has not confirmed the cancellation", "abc")
async def cancellation_that_the_leader_misses(mesh):
    await guarded_at_b(mesh)
    never_cancel(mesh)
    return await cancel(mesh, at="b")


@row("ok", "too few guardians of x have confirmed")
async def cancellation_that_is_not_committed(mesh):
    done(await submit(mesh))
    never_cancel(mesh)
    return await cancel(mesh)


# --- retry ----------------------------------------------------------------------------------------


@row("ok", "")
async def retry_of_a_cancelled_job(mesh):
    await cancelled(mesh)
    return await retry(mesh)


@row("not-retryable", "x is running")
async def retry_of_a_running_job(mesh):
    done(await submit(mesh))
    return await retry(mesh)


@row("not-retryable", "x is completed")
async def retry_of_a_whole_job(mesh):
    await completed(mesh)
    return await retry(mesh)


@row("not-retryable", "never accepted")
async def retry_of_a_withdrawn_job(mesh):
    await withdrawn(mesh)
    return await retry(mesh)


@row("not-retryable", "attempts; submit anew")
async def retry_after_the_last_attempt(mesh):
    await cancelled(mesh)
    mesh.patch(job_retry, "next_attempt_id", lambda view: None)
    return await retry(mesh)


@row("not-retryable", "another request has just retried x")
async def retry_that_another_overtakes(mesh):
    def overtaken(context, request):
        yield JobRetried(request.job)

    await cancelled(mesh)
    mesh.patch(job_retry, "inspect_job", overtaken)
    return await retry(mesh)


@row("blob-missing", "no longer stored")
async def retry_without_its_blob(mesh):
    await cancelled(mesh)
    mesh.assume(missing_blobs=(cid_of(b"input"),))
    return await retry(mesh)


@row("disk-full", "no room")
async def retry_on_a_full_disk(mesh):
    await cancelled(mesh)
    mesh.assume(store_refusal=FULL_DISK)
    return await retry(mesh)


@row("no-candidates", "is gone, such as b", "ab")
async def retry_on_a_lost_node(mesh):
    await cancelled(mesh, placement=on(mesh, "b"))
    mesh.patch(mesh.node("a").context.absences, "is_presumed_lost", lambda node, now: True)
    return await retry(mesh)


@row("not-leading", "retry it on a", "abc")
async def retry_at_a_follower(mesh):
    await cancelled(mesh, guardians=3)
    await known(mesh, JobStatus.CANCELLED, at="b")
    return await retry(mesh, at="b")


@row("not-retryable", "run `meshd job retry x` first")
async def retry_before_the_predecessor(mesh):
    await failed_follower(mesh)
    return await retry(mesh, "y")


@row("not-retryable", "which is not known here")
async def retry_without_the_predecessor(mesh):
    await failed_follower(mesh)
    done(await remove(mesh))
    return await retry(mesh, "y")


# --- removal --------------------------------------------------------------------------------------


@row("still-running", "x is still running")
async def removal_of_a_running_job(mesh):
    done(await submit(mesh))
    return await remove(mesh)


@row("unknown-job", "give its whole id")
async def removal_of_a_job_with_only_a_name(mesh):
    mesh.patch(job_lookup, "_completed", lambda context, prefix, known: prefix)
    return await remove(mesh)


@row("capability-refused", "the job x is not yours")
async def removal_of_a_job_of_another_user(mesh):
    done(await submit(mesh))
    mesh.call_as(USER)
    return await remove(mesh)


@row("results-expired", "--results-max-age")
async def removal_of_expired_results(mesh):
    mesh.patch(mesh.node("a").scheduler.retention, "reason", lambda job: "age")
    return await remove(mesh)


@row("job-in-use", "part of a service")
async def removal_of_a_part_of_other_work(mesh):
    await cancelled(mesh)
    mesh.patch(mesh.node("a").scheduler.sink, "is_managed", lambda job: True)
    return await remove(mesh)


@row("not-leading", "remove it on a", "abc")
async def removal_at_a_follower(mesh):
    await cancelled(mesh, guardians=3)
    await known(mesh, JobStatus.CANCELLED, at="b")
    return await remove(mesh, at="b")


@row("still-running", "x or a retry may still be running on", "ab")
async def removal_at_a_restored_node(mesh):
    await cancelled(mesh)
    mesh.patch(mesh.node("a").recovery, "may_be_running_at", lambda _: [mesh.id_of("b")])
    return await remove(mesh)


@row("still-running", "only some of its results are here", "ab")
async def removal_of_some_results_at_the_sink(mesh):
    shards = (ShardSpec(command=("true",), weight=0.01), *spec_of().shards)
    done(await submit(mesh, shards=shards, sink=mesh.id_of("b")))
    await mesh.until(lambda: mesh.node("b").scheduler.sink.origins("x"))
    return await remove(mesh, at="b")


@row("not-leading", "remove its outputs on a", "ab")
async def removal_of_outputs_at_the_sink(mesh):
    await completed(mesh, sink=mesh.id_of("b"))
    return await remove(mesh, at="b", outputs=True)


@row("not-leading", "has no record of x")
async def removal_of_outputs_without_a_record(mesh):
    removals = mesh.node("a").scheduler.removals
    mesh.patch(removals, "unrecorded_outputs", lambda job: {"tiles/x": {mesh.id_of("a")}})
    return await remove(mesh, outputs=True)


@row("job-in-use", "y waits for the outputs of x")
async def removal_of_an_awaited_job(mesh):
    await completed(mesh, publish="tiles")
    mesh.patch(mesh.node("a").predecessors, "handle", lambda event, now: [])
    done(await follow(mesh))
    return await remove(mesh)


@row("job-in-use", "y is running on the outputs of x", "ab")
async def removal_of_outputs_in_use(mesh):
    await cancelled(mesh, publish="tiles")
    view = await known(mesh, JobStatus.CANCELLED)
    never_place(mesh)
    shard = ShardSpec(
        input=cid_of(b"tile"), command=("true",), held_by=mesh.id_of("b"), input_bytes=4
    )
    done(await submit(mesh, "y", shards=(shard,), input_names=(f"b:tiles/{view.job}/shard-0/t",)))
    return await remove(mesh, outputs=True)


@row("unknown-shard", "x has no shard 7")
async def logs_of_a_shard_that_the_job_lacks(mesh):
    await submit(mesh, "x")
    return await mesh.ask("a", RunsInspection("x", 7), "/jobs/x/logs?shard=7", method="GET")
