"""The rows of the table of requests for calls to services."""

from functools import partial

from msgspec import UNSET, msgpack
from msgspec.structs import replace

from meshd.core.answers import RequestRefusal
from meshd.core.operator_requests import StartService
from meshd.core.requests import RequestCaller
from meshd.core.service_calls import CallService
from meshd.daemon.handlers.services import ServicesApi
from meshd.node.requests.service_search import ServiceSearch
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.placement import constraints
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.server import CallServer
from meshd.scheduler.services.service import LocalOutcome
from protocols.cid import cid_of
from protocols.features import may_know_service
from protocols.jobspec import PlacementSpec
from tests.node.requests.job_calls import spec_of
from tests.node.requests.request_table import done, row


async def start(mesh, at="a", guardians=3, request_ids=UNSET):
    """Start a service that no node may run, so that no request is ever processed."""
    spec = spec_of(placement=PlacementSpec(labels=("absent",)))
    body = StartService(
        "x", msgpack.encode(spec), 1.0, guardians=guardians, request_ids=request_ids
    )
    keys = {"service": "x", "spec": spec, "every_s": 1.0, "guardians": guardians}
    keys |= {"request_ids": cid_of(request_ids)} if request_ids else {}
    return await mesh.ask(at, body, "/services", keys)


async def ask(mesh, address="x", at="b", id="1", wait_s=2.0):
    body = CallService(address, "ask", id, "hi", wait_s)
    keys = {"text": "hi", "id": id, "wait_s": wait_s}
    return await mesh.ask(at, body, f"/services/{address}/ask", keys)


@row("bad-service", "cannot have 2 guardians")
async def service_with_two_guardians(mesh):
    return await start(mesh, guardians=2)


@row("bad-service", "request ids need the state")
async def service_with_request_ids_but_no_state(mesh):
    mesh.assume(missing_blobs=())
    mesh.patch(ServicesApi, "_read_ids", lambda *_: b"ids")
    return await start(mesh, request_ids=b"ids")


@row("bad-service", "not the address of a service")
async def address_with_an_unknown_site(mesh):
    return await ask(mesh, "x@00000000:nowhere", "a")


@row("bad-request", "without spaces")
async def request_with_a_bad_id(mesh):
    return await ask(mesh, "x@00000000", "a", id="a b")


@row("bad-request", "at most 3,600 s")
async def request_that_would_wait_for_a_day(mesh):
    return await ask(mesh, "x@00000000", "a", wait_s=86_400)


@row("service-exists", "x is already running", "abc")
async def name_that_another_node_has_given(mesh):
    done(await start(mesh))
    return await start(mesh, "b")


@row("capability-refused", "the service x is not yours", "abc")
async def request_to_the_service_of_another_user(mesh):
    done(await start(mesh))
    mesh.call_as(RequestCaller("eve", is_owner=False, sees_all=False))
    return await ask(mesh)


@row("other-operator", "use a daemon of that operator", "abcd")
async def request_to_the_service_of_another_operator(mesh):
    done(await start(mesh))
    (far,) = (name for name in "bcd" if not mesh.node(name).guarded.view())
    members = mesh.node(far).cluster.directory.members
    await mesh.until(lambda: may_know_service(members[mesh.id_of("a")].presence.features, "x"))
    mesh.patch(Ownership, "owner", lambda _, node, *__: str(node == mesh.id_of(far)))
    return await ask(mesh, at=far)


@row("ambiguous-service", "name one service: x@TAG or x@TAG", "abc")
async def request_to_one_of_two_namesakes(mesh):
    done(await start(mesh))
    found = ServiceSearch.found

    def with_twins(search):
        twins = [(node, replace(status, group="x@00000000")) for node, status in found(search)]
        return found(search) + twins

    mesh.patch(ServiceSearch, "found", with_twins)
    return await ask(mesh)


@row("not-running", "x was stopped", "abc")
async def request_after_a_stop_at_another_node(mesh):
    done(await start(mesh))
    done(await mesh.ask("c", CallService("x", "stop"), "/services/x/stop"))
    return await ask(mesh)


@row("outcome-unknown", "repeat it at any node, for x@TAG with the id 1", "abc")
async def request_that_no_turn_takes_in_time(mesh):
    done(await start(mesh))
    return await ask(mesh)


@row("outcome-unknown", "no longer remembers", "abc")
async def request_whose_id_may_have_been_evicted(mesh):
    done(await start(mesh))
    mesh.patch(ServiceGroup, "forgotten_turn_of", lambda *_, **__: 0)
    return await ask(mesh)


@row("no-quorum", "has changed nothing", "abc")
async def request_without_a_majority(mesh):
    done(await start(mesh))
    mesh.patch(ServiceGroup, "has_quorum", lambda *_: False)
    return await ask(mesh)


@row("no-quorum", "another x may run: no answer from c", "abc")
async def stop_that_may_miss_a_later_service(mesh):
    stop = ("b", CallService("x", "stop"), "/services/x/stop")
    done(await start(mesh))
    done(await mesh.ask(*stop))
    mesh.patch(mesh.node("c").service_calls, "handle", lambda *_: [])
    return await mesh.ask(*stop)


@row("outcome-unknown", "did not confirm the deletion of x", "abc")
async def forced_stop_of_guardians_that_hear_a_leader(mesh):
    done(await start(mesh))
    mesh.patch(GuardedServices, "led", lambda *_: None)
    # The route has no key for the time to wait, whose default is 30 s.
    mesh.patch("meshd.daemon.handlers.services.CallService", partial(CallService, wait_s=1))
    body = CallService("x", "stop", wait_s=1, force=True)
    return await mesh.ask("b", body, "/services/x/stop", {"force": True})


async def call(mesh, verb, at="a", **keys):
    body = CallService("x", verb, "1", wait_s=1, spec=msgpack.encode(spec_of()), **keys)
    return await mesh.ask(at, body, "")


async def start_without_guardians(mesh):
    """Start a service at a, and wait until b has heard of it."""
    done(await start(mesh, guardians=1))
    members = mesh.node("b").cluster.directory.members
    await mesh.until(lambda: may_know_service(members[mesh.id_of("a")].presence.features, "x@"))
    return mesh.node("a").services.view()[0]


@row("service-exists", "already running at a", "ab")
async def name_of_a_service_without_guardians_elsewhere(mesh):
    await start_without_guardians(mesh)
    return await start(mesh, "b")


@row("bad-request", "cannot recognise a repeated request")
async def id_for_a_service_without_guardians(mesh):
    done(await start(mesh, guardians=1))
    return await ask(mesh, at="a")


@row("time-out", "may still be processed")
async def request_that_no_turn_takes_without_guardians(mesh):
    done(await start(mesh, guardians=1))
    return await call(mesh, "ask", is_anonymous=True)


@row("outcome-unknown", "could not be read", "ab")
async def answer_that_the_disk_does_not_return(mesh):
    service = await start_without_guardians(mesh)
    service.outcomes["1"] = LocalOutcome(1, None, None, "", "")
    mesh.patch(CallServer, "_reply", lambda *_: [])
    return await call(mesh, "ask", is_anonymous=True)


@row("blob-missing", "has no state")
async def state_before_the_first_turn(mesh):
    done(await start(mesh, guardians=1))
    return await call(mesh, "state")


@row("blob-missing", "could not be fetched", "ab")
async def state_that_its_node_has_lost(mesh):
    service = await start_without_guardians(mesh)
    service.row = replace(service.row, state=cid_of(b"lost"))
    return await call(mesh, "state", "b")


@row("capability-refused", "the service x is not yours", "ab")
async def log_of_another_users_service_without_guardians(mesh):
    await start_without_guardians(mesh)
    mesh.call_as(RequestCaller("eve", is_owner=False, sees_all=False))
    return await call(mesh, "logs", "b")


@row("request-refused", "a takes no work from this daemon", "ab", a={"accept_jobs": "no"})
async def update_for_a_node_that_accepts_no_jobs(mesh):
    await start_without_guardians(mesh)
    return await call(mesh, "update", "b")


@row("no-candidates", "a manages this service, but its release of meshd lacks limits.wall_s")
async def update_with_a_key_that_a_guardian_lacks(mesh):
    done(await start(mesh, guardians=1))
    mesh.patch(constraints, "needed_features", lambda _: {"future": "limits.wall_s"})
    return await call(mesh, "update")


@row("disk-full", "no room")
async def update_at_a_full_disk(mesh):
    done(await start(mesh, guardians=1))
    mesh.assume(store_refusal=RequestRefusal("disk-full", "no room"))
    return await call(mesh, "update")


@row("not-running", "to resume it", "abc")
async def request_to_the_service_of_a_revoked_node(mesh):
    done(await start(mesh))
    mesh.patch(ServiceGroup, "reason", "revoked")
    return await ask(mesh)


async def remove(mesh, at="a"):
    return await mesh.ask(at, CallService("x", "remove"), "/services/x/remove")


@row("still-running", "stop it with: meshd service stop x")
async def removal_of_a_running_service(mesh):
    done(await start(mesh, guardians=1))
    return await remove(mesh)


@row("bad-request", "remove it at a", "ab")
async def removal_of_a_service_away_from_its_home(mesh):
    await start_without_guardians(mesh)
    done(await call(mesh, "stop"))
    return await remove(mesh, "b")


@row("ambiguous-service", "x@TAG or x@TAG", "abc")
async def removal_of_one_of_two_stopped_namesakes(mesh):
    for guardians in (3, 1):
        done(await start(mesh, guardians=guardians))
        done(await call(mesh, "stop"))
    return await remove(mesh)


@row("no-quorum", "there may be a later x: no answer from b", "ab")
async def removal_that_may_mean_a_later_service(mesh):
    done(await start(mesh, guardians=1))
    done(await call(mesh, "stop"))
    mesh.patch("meshd.node.requests.service_search.advertisers_of", lambda *_: [mesh.id_of("b")])
    mesh.patch(mesh.node("b").service_calls, "handle", lambda *_: [])
    return await call(mesh, "remove")


@row("outcome-unknown", "remove x@TAG again", "abc")
async def removal_at_a_guardian_that_has_missed_the_stop(mesh):
    done(await start(mesh))
    done(await call(mesh, "stop"))
    mesh.patch(ServiceGroup, "is_stopping", False)
    mesh.patch("meshd.node.requests.service_removal.SURVEY_S", 0.1)
    return await remove(mesh)
