"""The rows of the table of requests for standing jobs, services, outages and drains."""

from unittest.mock import Mock

from msgspec import msgpack

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import NodeCondition
from meshd.core.operator_requests import (
    AskService,
    CancelOutages,
    EndDrain,
    PlanOutage,
    ReleaseStanding,
    RemoveStanding,
    StartDrain,
    StartService,
    StartStanding,
    StopService,
    StopStanding,
)
from meshd.daemon.node_names import NodeNames
from meshd.node.requests import services, standing
from meshd.scheduler.standing.origin_rows import StandingJob
from protocols.errors import ProtocolError
from protocols.jobspec import Limits, OutputsOf, PlacementSpec, ShardSpec
from protocols.outage import PlannedOutage
from protocols.types import SECOND
from tests.node.requests.job_calls import spec_of, submit
from tests.node.requests.job_rows import FULL_DISK
from tests.node.requests.request_table import HeapMesh, done, row


async def stand(mesh, name="x", pattern="in/*", *, existing=False, replace=False, **keys):
    spec = spec_of(guardians=0, **keys)
    nodes = (mesh.id_of("a"),)
    body = StartStanding(name, msgpack.encode(spec), pattern, nodes, existing, replaces=replace)
    json = {"name": name, "pattern": pattern, "nodes": nodes, "spec": spec}
    return await mesh.ask("a", body, "/standing", json | {"existing": existing, "replace": replace})


async def stop_standing(mesh):
    return await mesh.ask("a", StopStanding("x"), "/standing/x/stop")


async def remove_standing(mesh):
    return await mesh.ask("a", RemoveStanding("x"), "/standing/x/remove")


async def serve(mesh, name="x", every_s=1.0, **keys):
    """Start a service that no node may run, so that its state stays as the row sets it."""
    spec = spec_of(placement=PlacementSpec(labels=("absent",)), **keys)
    body = StartService(name, msgpack.encode(spec), every_s, guardians=1)
    return await mesh.ask(
        "a", body, "/services", {"service": name, "spec": spec, "every_s": every_s, "guardians": 1}
    )


async def ask_service(mesh):
    return await mesh.ask("a", AskService("x", "1", "hi"), "/services/x/ask", {"text": "hi"})


async def stop_service(mesh):
    return await mesh.ask("a", StopService("x"), "/services/x/stop")


async def plan(mesh, node=None, in_s=3_600, for_s=60, *, lasers_only=False):
    node = node or mesh.id_of("a")
    now = mesh.world.now if isinstance(mesh, HeapMesh) else 0  # A daemon gets only the JSON.
    outage = PlannedOutage(now + in_s * SECOND, now + (in_s + for_s) * SECOND, lasers_only)
    json = {"node": node, "at": f"+{in_s}s", "duration": f"{for_s}s", "lasers_only": lasers_only}
    return await mesh.ask("a", PlanOutage(node, outage), "/outages", json)


async def cancel_outages(mesh):
    return await mesh.ask(
        "a", CancelOutages("a", mesh.id_of("a")), "/outages/cancel", {"which": "a"}
    )


@row("disk-full", "no room")
async def standing_job_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await stand(mesh)


@row("bad-job", "not a valid name for a standing job")
async def standing_job_with_a_bad_name(mesh):
    return await stand(mesh, "X")


@row("bad-job", "not a valid pattern")
async def standing_job_with_a_bad_pattern(mesh):
    return await stand(mesh, pattern="../a")


@row("bad-job", "its results go to this node")
async def standing_job_that_publishes(mesh):
    return await stand(mesh, publish="out")


@row("job-exists", "give it a new program with `meshd standing update`")
async def standing_job_that_exists(mesh):
    done(await stand(mesh))
    return await stand(mesh)


@row("standing-full", "has 1 standing jobs already")
async def too_many_standing_jobs(mesh):
    mesh.patch(standing, "STANDING_JOBS_MAX", 1)
    done(await stand(mesh))
    return await stand(mesh, "y")


@row("no-candidates", "a shard needs 3 slots")
async def standing_job_that_is_too_wide(mesh):
    return await stand(mesh, limits=Limits(cores=3))


@row("no-candidates", "must be upgraded; until then, leave it out")
async def standing_job_on_an_old_release(mesh):
    mesh.patch(Cluster, "obstacle", lambda *_: NodeCondition.TOO_OLD)
    return await stand(mesh)


@row("bad-job", "it runs on 'in/*'")
async def replacement_with_another_pattern(mesh):
    done(await stand(mesh))
    return await stand(mesh, pattern="other/*", replace=True)


@row("bad-job", "started without --existing")
async def replacement_for_earlier_files(mesh):
    done(await stand(mesh))
    return await stand(mesh, existing=True, replace=True)


@row("bad-job", "it is still stopping")
async def replacement_of_a_stopping_standing_job(mesh):
    mesh.patch(StandingJob, "has_ended", False)  # Its node has yet to confirm.
    done(await stand(mesh))
    done(await stop_standing(mesh))
    return await stand(mesh, replace=True)


@row("not-finished", "stop it first")
async def removal_of_a_running_standing_job(mesh):
    done(await stand(mesh))
    return await remove_standing(mesh)


@row("unknown-job", "its standing jobs: y")
async def release_of_a_removed_standing_job(mesh):
    done(await stand(mesh))
    done(await stand(mesh, "y"))
    done(await stop_standing(mesh))
    done(await remove_standing(mesh))
    return await mesh.ask("a", ReleaseStanding("x", 1), "/standing/x/release", {"through": 1})


@row("disk-full", "no room")
async def service_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await serve(mesh)


@row("bad-service", "not a valid service name")
async def service_with_a_bad_name(mesh):
    return await serve(mesh, "X")


@row("bad-service", "add a word for $0")
async def service_whose_shell_would_swallow_a_request(mesh):
    return await serve(mesh, shards=(ShardSpec(command=("sh", "-c", "cat")),))


@row("bad-service", "at least 0.1 s")
async def service_with_too_short_an_interval(mesh):
    return await serve(mesh, every_s=0.01)


@row("bad-service", "at most 100 years")
async def service_with_an_endless_interval(mesh):
    return await serve(mesh, every_s=1e300)


@row("bad-service", "output is its state")
async def service_that_publishes(mesh):
    return await serve(mesh, publish="out")


@row("bad-job", "only an ordinary job can have 'outputs_of'")
async def service_that_follows_a_job(mesh):
    return await serve(mesh, outputs_of=OutputsOf("x"))


@row("service-exists", "x is already running")
async def service_that_exists(mesh):
    done(await serve(mesh))
    return await serve(mesh)


@row("services-full", "services already")
async def too_many_services(mesh):
    mesh.patch("meshd.scheduler.services.unguarded.SERVICES_MAX", 1)
    done(await serve(mesh))
    return await serve(mesh, "y")


@row("unknown-service", "its services: y")
async def stop_of_an_unknown_service(mesh):
    done(await serve(mesh, "y"))
    return await stop_service(mesh)


@row("not-running", "x was stopped")
async def request_to_a_stopped_service(mesh):
    done(await serve(mesh))
    done(await stop_service(mesh))
    return await ask_service(mesh)


@row("command-failed", "its last turn failed")
async def request_to_a_failing_service(mesh):
    done(await serve(mesh))
    (service,) = mesh.node("a").services.view()
    service.failures = 2
    service.code = "command-failed"
    return await ask_service(mesh)


@row("request-refused", "too many requests")
async def request_to_a_crowded_service(mesh):
    mesh.patch(services, "REQUESTS_MAX", 0)
    done(await serve(mesh))
    return await ask_service(mesh)


@row("ok", "begins in less than a minute")
async def outage_at_short_notice(mesh):
    return await plan(mesh, in_s=30)


@row("disk-full", "no room")
async def outage_on_a_full_disk(mesh):
    mesh.assume(store_refusal=FULL_DISK)
    return await plan(mesh)


@row("bad-outage", "a is not a satellite")
async def outage_of_missing_lasers(mesh):
    return await plan(mesh, lasers_only=True)


@row("bad-outage", "must end within 30 days")
async def outage_of_a_century(mesh):
    return await plan(mesh, for_s=3 * 10**9)


@row("outages-full", "cancel one first")
async def too_many_outages(mesh):
    mesh.patch("meshd.cluster.outages.OUTAGES_MAX", 1)
    done(await plan(mesh))
    return await plan(mesh, in_s=7_200)


@row("bad-outage", "ignores the outages of a")
async def outages_of_too_many_nodes(mesh):
    mesh.patch("meshd.cluster.outages.SCHEDULES_MAX", 0)
    return await plan(mesh)


@row("unknown-node", "not a known member")
async def outage_of_a_forgotten_node(mesh):
    mesh.patch(NodeNames, "find", lambda names, text: text)
    return await plan(mesh, "forgotten")


@row("not-entitled", "only a itself or its operator")
async def outage_from_a_wrong_signer(mesh):
    refuse = Mock(side_effect=ProtocolError("not-entitled", ""))
    mesh.patch(mesh.node("a").trust, "check_schedule", refuse)
    return await plan(mesh)


@row("bad-outage", "run this on b", nodes="ab")
async def outage_beyond_the_reach_of_gossip(mesh):
    mesh.patch(mesh.node("a").router, "gossip_hops", 1)
    return await plan(mesh, mesh.id_of("b"))


@row("unknown-outage", "matches no planned outage")
async def second_cancellation_of_an_outage(mesh):
    done(await plan(mesh))
    done(await cancel_outages(mesh))
    return await cancel_outages(mesh)


@row("ok", "")
async def job_after_a_drain_has_ended(mesh):
    done(await mesh.ask("a", StartDrain(), "/drain"))
    done(await mesh.ask("a", EndDrain(), "/undrain"))
    return await submit(mesh)
