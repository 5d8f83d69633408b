"""Replacing, merging and retiring the keys of operators in a simulated mesh."""

from pathlib import Path
from typing import Any

import pytest

from meshd.core import RecordsLoaded
from meshd.core.trust.revoked_certificates import NOTHING_KNOWN, certificate_statements
from meshd.core.trust.trust import Trust
from meshd.orbits.contacts import plan_from_contacts
from protocols.certificate import CertificateRevocation, decode_certificate
from protocols.record import Record, read, sign
from protocols.succession import Succession
from protocols.types import HOUR, MINUTE, SECOND, NodeId
from sim.drivers.heap.discrete_event import run_mesh
from sim.drivers.heap.key_operator import KeyOperator
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.invariants.invariant import Violation
from sim.scenario.actions import KeyAction, ReplaceKey, RetireKeys
from sim.scenario.errors import ScenarioError
from sim.scenario.files import scenario_from_mapping
from sim.scenario.topology import build_topology
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.sky.sky_worlds import numbers, publish, stored
from tests.sim.operator_statements import DAY, ONE, serial_of
from tests.sim.sample_worlds import LIGHT, START, cabled

REPLACE = ReplaceKey(source="a")
RETIRE = RetireKeys(source="a")


def do(world: World, *actions: KeyAction) -> None:
    for action in actions:
        KeyOperator(world).table[type(action)](action)
        world.run_for(15 * SECOND)


def chain() -> World:
    world = cabled("ab", "bc", physics=ONE)
    world.run_for(10 * SECOND)
    return world


def key_of(world: World, name: str) -> NodeId:
    sealed = world.node(name).trust.policy.certificate
    assert sealed is not None
    return decode_certificate(sealed).operator


def has_present_key(world: World, name: str) -> bool:
    """Return whether a node has a certificate of the present key, and has retired all others."""
    present = world.authorities.present_key(world.authorities.ids[0])
    in_use = world.node(name).trust.policy.keys.in_use(present)
    return [key_of(world, name)] == in_use == [present] != [world.authorities.ids[0]]


def is_linked(world: World, one: str, other: str) -> bool:
    return world.node(one).neighbours.ready_link(world.host(other).id) is not None


def reboot(world: World, name: str) -> None:
    world.kill(name)
    world.restart(name)
    world.run_for(20 * SECOND)


def test_two_replacements_close_no_link_and_outlast_a_restart() -> None:
    world = chain()
    links = [each.link for each in world.node("b").neighbours.view()]
    do(world, REPLACE, RETIRE, REPLACE, RETIRE)
    assert [each.link for each in world.node("b").neighbours.view()] == links
    reboot(world, "c")
    assert all(has_present_key(world, name) for name in "abc")
    assert is_linked(world, "b", "c")


def test_a_certificate_that_overtakes_its_succession_is_not_reported_as_refused() -> None:
    world = chain()
    KeyOperator(world).table[ReplaceKey](REPLACE)
    states = set()
    for _ in range(150):
        world.run_for(SECOND // 10)
        states.add(world.node("a").renewals.state(world.host("c").id)[0])
    assert states == {"waiting", "renewed"}


def test_a_node_that_loses_its_disk_after_a_retirement_comes_back() -> None:
    world = chain()
    do(world, REPLACE, RETIRE)
    world.wipe("b")
    world.restart("b")
    world.run_for(5 * MINUTE)
    assert has_present_key(world, "b")
    assert is_linked(world, "a", "b")


@pytest.mark.long
@pytest.mark.parametrize("is_forced", [False, True])
def test_a_satellite_that_misses_two_replacements_catches_up(is_forced: bool) -> None:
    back = START + 7 * DAY
    rows = [(0, 1, begin, begin + 8 * MINUTE) for begin in (START, back, back + 95 * MINUTE)]
    window = (START, START + 8 * DAY)
    plan = plan_from_contacts(["ground", "satellite"], rows, LIGHT, window, ["a", "satellite"])
    world = World(1, plan, physics=WorldOptions(roster="all", operators=1))
    for name in plan.names:
        world.add(name, site=name)
    world.start()
    world.run_for(HOUR)
    do(world, REPLACE, REPLACE)
    with pytest.raises(ScenarioError, match="confirmed by satellite"):
        do(world, RETIRE)
    if is_forced:
        do(world, RetireKeys(source="a", force=True))
    world.run_until(back - 5 * MINUTE)
    reboot(world, "a")
    world.run_until(back + 7 * MINUTE)
    assert is_linked(world, "a", "satellite")
    do(world, RETIRE)
    assert has_present_key(world, "satellite")


def test_the_sky_and_a_revocation_of_the_old_key_outlast_its_retirement() -> None:
    world = chain()
    old = world.authorities.ids[0]
    publish(world, "a", stored(world, "a", 1))
    revocation = CertificateRevocation(world.host("c").id, serial_of(world.host("c")))
    (statement,) = certificate_statements(old, [revocation], NOTHING_KNOWN)
    record = sign(statement, world.authorities.signer(old))
    world.inject(world.host("a"), RecordsLoaded((record,)))
    world.revoked.add("c")
    world.run_for(5 * SECOND)
    do(world, REPLACE, RETIRE)
    world.wipe("b")
    world.restart("b")
    world.run_for(10 * MINUTE)
    reboot(world, "b")
    assert numbers(world, "b") == [1]
    assert world.node("b").trust.revoked[key_of(world, "b")] == (revocation.serial,)


def test_the_invariant_notices_a_restart_that_forgets_a_retirement(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def joins(records: list[Record]) -> list[Record]:
        return [each for each in records if isinstance(read(each).body, Succession)]

    world = chain()
    do(world, REPLACE, RETIRE)
    learn = Trust.learn_keys
    monkeypatch.setattr(Trust, "learn_keys", lambda self, records: learn(self, joins(records)))
    with pytest.raises(Violation, match="a change of keys outlasts a restart"):
        reboot(world, "c")


def test_the_invariant_notices_a_neighbour_with_a_retired_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = chain()
    world.kill("c")
    do(world, REPLACE, RetireKeys(source="a", force=True))
    monkeypatch.setattr(Trust, "_current_certificate", Trust._valid_certificate)
    world.restart("c")
    with pytest.raises(Violation, match="a retired key admits no neighbour"):
        world.run_for(MINUTE)


@pytest.mark.long
@pytest.mark.parametrize(
    "change",
    [
        [{"do": "replace-key", "from": "a"}],
        [{"do": "merge-operators", "from": "b", "to": "a"}, {"do": "recertify", "from": "a"}],
    ],
    ids=["replacement", "merge"],
)
def test_work_that_is_confined_to_its_operator_goes_on(change: list[dict[str, Any]]) -> None:
    steps = enumerate([*change, {"do": "retire-keys", "from": "a"}], 1)
    scenario = scenario_from_mapping(
        {
            **dict.fromkeys(("name", "question", "method", "expectation"), "keys"),
            "duration": "200s",
            "members": list("abcd"),
            "node": {"operators": 2},
            "cables": [{"between": list(ends)} for ends in ("ab", "bc", "cd", "da")],
            "timeline": [
                {"do": "start-resident", "from": "a", "on": "c", "at": "5s"},
                {
                    "do": "submit",
                    "from": "a",
                    "to": "a",
                    "shards": 12,
                    "estimate_s": 15,
                    "at": "5s",
                },
                *(step | {"at": f"{15 * number}s"} for number, step in steps),
            ],
        }
    )
    topology = build_topology(scenario, Path())

    async def body(mesh: Any) -> World:
        await ScenarioRunner(scenario, topology, mesh).run_to_end()
        return mesh.world

    world = run_mesh(scenario, topology, 1, body)
    (job,) = world.node("a").scheduler.coordinator.store.jobs.values()
    assert job.row.spec.placement.operator == world.authorities.ids[0]
    assert job.row.status.value == "completed"
    assert (key_of(world, "b") == key_of(world, "c")) is (len(change) == 2)
    assert key_of(world, "c") not in world.node("d").trust.policy.keys.retired
