"""Tests of a service's admission, and of the list of services that a revocation ends."""

import pytest
from msgspec import msgpack

from meshd.core.operator_requests import StartService
from meshd.core.service_calls import CallService
from meshd.core.started_services import ListStartedServices
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.world import World
from tests.orbits.contacts.skies import NOON
from tests.sim.sample_worlds import WORKER

NAMES = "abcd"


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


def request(world, at, body):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(at, body, "call"), watcher)
    world.run_while(lambda: not answers, world.now + MINUTE)
    return answers[0]


def start(world, at, name, guardians=1, **keys):
    spec = JobSpec(name, WORKER.kinds[0], (ShardSpec(),), model=world.store(at, b"model"), **keys)
    return request(world, at, StartService(name, msgpack.encode(spec), 600.0, guardians=guardians))


def test_a_service_that_cannot_take_a_turn_says_so_at_its_start(world):
    assert start(world, "a", "plain").warnings == ()
    assert start(world, "a", "verified", verify="dup").code == "bad-service"
    for word, keys in {
        "gpu": {"placement": PlacementSpec(labels=("gpu",))},
        "cores": {"limits": Limits(cores=64)},
        "retries": {"retries": 5},
    }.items():
        (warning,) = start(world, "a", word, **keys).warnings
        assert word in warning


@pytest.mark.long
def test_a_node_that_guards_nothing_lists_the_services_of_a_lost_one(world):
    start(world, "a", "plain")
    bank = start(world, "a", "bank", 3).status
    start(world, "b", "other", 3)
    start(world, "a", "stopped", 3)
    request(world, "a", CallService("stopped", "stop"))
    world.run_for(5 * SECOND)
    (outsider,) = set(NAMES) - {each.name for each in bank.guardians}
    query = ListStartedServices(world.host("a").id)
    found = request(world, outsider, query)
    assert (found.services, found.warnings) == ((bank.group, "plain"), ())

    world.kill("a")
    found = request(world, outsider, query)
    assert found.services == (bank.group,)
    assert "a did not list any" in found.warnings[0]
