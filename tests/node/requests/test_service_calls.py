"""Tests that any node can show, ask and stop a service with guardians."""

from __future__ import annotations

import pytest
from msgspec import msgpack

from meshd.core import PayloadArrived, ServiceCalled
from meshd.core.operator_requests import StartService
from meshd.core.service_calls import CallService
from meshd.scheduler.jobs.guarded import calls
from protocols.codecs import SERVICE_CALLS
from protocols.features import may_know_service, service_features
from protocols.jobspec import JobSpec, ShardSpec
from protocols.service import SERVICE_CALL_PORT, ServiceCall, ServiceReply
from protocols.types import MINUTE, SECOND
from sim.engine.modelled_shards import ModelledWorkers
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.world import World
from tests.orbits.contacts.skies import NOON
from tests.sim.lattice_worlds import mesh
from tests.sim.sample_worlds import WORKER

pytestmark = pytest.mark.long

NAMES = "abcde"


def request(world, at, body):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(at, body, "call"), watcher)
    world.run_while(lambda: not answers, world.now + 2 * MINUTE)
    return answers[0]


def start(world, at):
    model = world.store(at, b"model")
    spec = JobSpec("x", WORKER.kinds[0], (ShardSpec(),), model=model, estimate_s=0.1)
    return request(world, at, StartService("x", msgpack.encode(spec), 600.0, guardians=3))


def ask(world, at, id, address="x", text="hi", wait_s=30.0):
    return request(world, at, CallService(address, "ask", id, text, wait_s))


@pytest.fixture
def world():
    world = World(1, start=NOON)
    for name in NAMES:
        world.add(name, work=WORKER)
    world.start()
    for index, name in enumerate(NAMES):
        for other in NAMES[:index]:
            world.connect(name, other)
    world.run_for(3 * SECOND)
    return world


def outsiders(started):
    return sorted(set(NAMES) - {each.name for each in started.status.guardians})


def test_a_request_repeated_elsewhere_after_a_takeover_gets_the_first_answer(world):
    one, other = outsiders(start(world, "a"))
    first = ask(world, one, "1")
    world.destroy("a")
    second = ask(world, one, "2")
    again = ask(world, other, "1")
    assert second.turn == first.turn + 1
    assert first.head and (again.turn, again.head) == (first.turn, first.head)
    assert ask(world, other, "1", text="bye").code == "request-exists"


def test_a_side_without_a_majority_refuses_and_shows_its_old_state(world):
    near, far = outsiders(start(world, "a"))
    before = ask(world, near, "1")
    world.partition(["a", near])
    cut_at = world.now
    assert ask(world, near, "2", wait_s=15).code == "outcome-unknown"
    assert ask(world, near, "3", wait_s=5).code == "no-quorum"
    assert ask(world, far, "4").turn == before.turn + 1
    stale = request(world, near, CallService("x", "show")).status
    assert not stale.is_current and stale.turn == before.turn and 0 < stale.stored_at < cut_at
    world.heal()
    assert ask(world, near, "3", text="unused id", wait_s=90).turn == before.turn + 2


def test_a_reused_name_means_the_new_service_and_an_identity_the_old_one(world):
    old = start(world, "a")
    one, other = outsiders(old)
    assert request(world, one, CallService("x", "stop")).status.is_stopped
    new = start(world, other)
    assert {ask(world, name, name).address for name in NAMES} == {new.address} != {old.address}
    assert ask(world, one, "1", old.address).code == "not-running"


def test_only_a_forced_stop_frees_the_name_of_a_service_without_a_majority(world):
    old = start(world, "a")
    one, other = outsiders(old)
    ask(world, other, "1")
    for guardian in old.status.guardians[1:]:
        world.destroy(guardian.name)
    world.run_for(10 * SECOND)
    assert start(world, other).code == "service-exists"
    assert "--force" in request(world, one, CallService("x", "stop", wait_s=5)).message
    forced = request(world, one, CallService("x", "stop", wait_s=5, force=True))
    assert not forced.status.is_stopped and "deleted at a" in forced.warnings[0]
    assert start(world, other).address == ask(world, "a", "1").address != old.address


def test_a_replaced_origin_learns_of_a_stop_without_being_asked(world):
    start(world, "a")
    world.kill("a")
    world.run_for(3 * MINUTE)
    assert request(world, "b", CallService("x", "stop")).status.is_stopped
    world.restart("a")
    world.run_for(MINUTE)
    assert [group.is_stopped for group in world.node("a").service_calls.listed()] == [True]
    assert world.node("a").service_calls.next_deadline() is None


@pytest.mark.extended
def test_a_far_station_of_a_lattice_follows_an_address_whose_leader_is_lost():
    world = mesh()
    started = start(world, "London")
    assert not started.warnings and "London" not in started.address
    assert "give the address" in ask(world, "Sydney", "1").message
    first = ask(world, "Sydney", "1", started.address)
    world.destroy(first.status.leader.name)
    assert ask(world, "Sydney", "2", started.address).turn == first.turn + 1
    assert request(world, "Sydney", CallService("x", "stop")).status.is_stopped
    world.run_for(MINUTE)
    assert world.node("London").guarded.view()[0].is_stopped


def test_only_the_replies_of_asked_nodes_to_the_latest_calls_are_kept(world, monkeypatch):
    monkeypatch.setattr(calls, "CALLS_MAX", 2)
    machine = world.node("a").service_calls
    asked, other = (world.host(name).id for name in "bc")

    def receive(source, payload):
        arrived = PayloadArrived("p", source, SERVICE_CALL_PORT, payload, world.now, (), ())
        return machine.handle(arrived, world.now)

    sent = [ServiceCall(number, "find", "x") for number in (1, 2, 3)]
    for call in sent:
        machine.handle(ServiceCalled((asked,), call), world.now)
        for source in (asked, other):
            receive(source, SERVICE_CALLS.encode(ServiceReply(call.number)))
    assert [list(machine.replies_to(call)) for call in sent] == [[], [asked], [asked]]
    assert [note.code for note in receive(asked, b"\x01")] == ["bad-message"]


def test_one_short_feature_advertises_any_number_of_services():
    names = [f"service-{number}" for number in range(300)]
    (feature,) = service_features(names)
    assert len(feature) < 80 and all(may_know_service([feature], name) for name in names)
    assert not may_know_service(service_features(["x"]), "y")
    assert not may_know_service(["services.?"], "x")


def test_a_request_that_fails_its_turns_stays_failed_and_the_service_goes_on(world, monkeypatch):
    result = ModelledWorkers._result

    def failing(self, shard, took_ns, code):
        return result(self, shard, took_ns, "wall-limit" if "bad" in shard.command else code)

    start(world, "a")
    first = ask(world, "e", "1")
    with monkeypatch.context() as patch:
        patch.setattr(ModelledWorkers, "_result", failing)
        assert ask(world, "e", "2", text="bad").code == "wall-limit"
    world.destroy("a")
    assert ask(world, "e", "2", text="bad").code == "wall-limit"
    assert ask(world, "e", "3").turn > first.turn
