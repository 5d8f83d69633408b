"""The rows of the table of requests for services with guardians."""

from __future__ import annotations

from msgspec import msgpack
from msgspec.structs import replace

from meshd.core.operator_requests import StartService
from meshd.core.requests import RequestCaller
from meshd.core.service_calls import CallService
from meshd.node.requests.service_search import ServiceSearch
from meshd.scheduler.jobs.guarded.group import ServiceGroup
from meshd.scheduler.jobs.guarded.services import GuardedServices
from meshd.scheduler.jobs.ownership import Ownership
from protocols.features import may_know_service
from protocols.jobspec import PlacementSpec
from tests.node.requests.job_calls import spec_of
from tests.node.requests.request_table import done, row


async def start(mesh, at="a", guardians=3):
    """Start a service that no node may run, so that no request is ever processed."""
    spec = spec_of(placement=PlacementSpec(labels=("absent",)))
    body = StartService("x", msgpack.encode(spec), 1.0, guardians=guardians)
    keys = {"service": "x", "spec": spec, "every_s": 1.0, "guardians": guardians}
    return await mesh.ask(at, body, "/services", keys)


async def ask(mesh, address="x", at="b", id="1", wait_s=2.0):
    body = CallService(address, "ask", id, "hi", wait_s)
    keys = {"text": "hi", "id": id, "wait_s": wait_s}
    return await mesh.ask(at, body, f"/services/{address}/ask", keys)


@row("bad-service", "cannot have 2 guardians")
async def service_with_two_guardians(mesh):
    return await start(mesh, guardians=2)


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
    members = mesh.node(far).router.directory.members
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
    mesh.patch(ServiceGroup, "forgotten_turn", 0)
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
    body = CallService("x", "stop", wait_s=1, force=True)
    return await mesh.ask("b", body, "/services/x/stop", {"force": True})
