"""The timeline actions of modelled resident programs, and the swarm's draws of them."""

import pytest
from msgspec.structs import replace

from protocols.errors import MeshError
from sim import Simulation
from sim.fuzz import generator
from sim.fuzz.residents import RESIDENTS_FIRST_SEED
from sim.fuzz.seed_run import run_scenario
from sim.scenario.actions import Pause, ResidentAction
from sim.scenario.files import scenario_from_mapping

STAR = {
    "duration": "70s",
    "members": ["g", "a", "b"],
    "cables": [{"between": ["g", "a"]}, {"between": ["g", "b"]}],
}
START = {"do": "start-resident", "at": "1s", "from": "g", "on": ["a", "b"], "healthy_after": "2s"}
UPDATE = {"do": "update-resident", "at": "5s", "from": "g", "canary": "a*", "healthy_after": "5s"}

UPDATED = {"a resident program ended on the ordered version": 2}
REJECTED = {"a resident program was rolled back": 1, "an update was held behind its canary": 1}


@pytest.mark.long
@pytest.mark.parametrize(
    ("action", "ending"),
    [
        (UPDATE | {"watchdog": "2s"}, UPDATED),
        (UPDATE | {"behaviour": "crash"}, REJECTED),
        (UPDATE | {"behaviour": "hang", "watchdog": "2s"}, REJECTED),
        (UPDATE | {"behaviour": "hang"}, UPDATED),
        (UPDATE | {"behaviour": "fill", "folder_mb": 10}, REJECTED),
        ({"do": "stop-resident", "at": "5s", "from": "g"}, {"a resident program was stopped": 2}),
        ({"do": "stop-resident", "at": "5s", "from": "a"}, {"a resident program was stopped": 1}),
        (
            {"do": "stop-resident", "at": "5s", "from": "g", "on": "a"},
            {"a node was taken out of a resident program": 1},
        ),
        (
            START | {"at": "5s", "from": "a", "take_over": True},
            {"a resident program was taken over": 2},
        ),
    ],
)
def test_a_program_ends_as_its_orders_and_its_behaviour_demand(action, ending):
    keys = {"timeline": [START, action], "liveness": {"at": "10s", "within": "60s"}}
    result = run_scenario(scenario_from_mapping(STAR | keys), seed=1)
    assert result.details == ""
    assert {label: result.reached.get(label) for label in ending} == ending


def test_a_revert_orders_the_files_of_an_earlier_version_under_a_new_number():
    with Simulation(STAR | {"timeline": [START, UPDATE]}) as mesh:
        mesh.run_for(20)
        mesh.do("revert-resident", source="g", version=1)
        mesh.run_for(20)
        world = mesh._run.mesh.world
        first, second, _ = world.node("g").residents.origin.history.versions["resident"]
        [copy] = world.node("a").residents.member.installed()
        assert copy.row.current.number == 3
        assert copy.row.current.spec == first.spec != second.spec


def test_a_simulation_must_declare_that_it_starts_a_modelled_program():
    with Simulation(STAR) as mesh, pytest.raises(MeshError, match=r'actions=\["start-resident"\]'):
        mesh.do("start-resident", source="g", on="a")
    with Simulation(STAR, actions=["start-resident"]) as mesh:
        mesh.do("start-resident", source="g", on="a")
        mesh.run_for(2)
        world = mesh._run.mesh.world
        assert world.node("g").residents.find("resident", world.now).nodes[0].state == "proving"


@pytest.mark.long
def test_the_swarm_adds_its_programs_without_changing_any_other_draw(monkeypatch):
    seeds = range(RESIDENTS_FIRST_SEED - 10, RESIDENTS_FIRST_SEED + 25)
    drawn = {seed: generator.generate_scenario(seed).scenario for seed in seeds}
    monkeypatch.setattr(generator, "with_residents", lambda rng, scenario: scenario)
    behaviours = set()
    for seed, scenario in drawn.items():
        plain = generator.generate_scenario(seed).scenario
        count = len(plain.timeline)
        added = scenario.timeline[count:]
        assert replace(scenario, timeline=scenario.timeline[:count]) == plain
        assert all(isinstance(each, ResidentAction | Pause) for each in added)
        assert seed >= RESIDENTS_FIRST_SEED or not added
        for each in added:
            is_pause = isinstance(each, Pause)
            behaviours.add("pause" if is_pause else getattr(each, "behaviour", "stop"))
    assert behaviours == {"good", "crash", "hang", "fill", "stop", "pause"}
