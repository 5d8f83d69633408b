"""Files, streams and served models work in any world of whole nodes, without being declared."""

import subprocess
import sys
import threading
from pathlib import Path

import pytest

from protocols.errors import InputError
from sim import Simulation
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.script_actions import CALLS_FILE

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "8s"}
ORBITS = {"constellation": "D:8000:55:6/2/1", "stations": ["London"], "duration": "4s"}
LAZY = {
    "constellation": "D:1200:55:400/20/0",
    "stations": ["London", "Sydney"],
    "link": {"isl": "lattice"},
    "node": {"whole": "reached"},
    "duration": "100s",
}

EARLIER_CALLS = """\
async def experiment(mesh):
    if False:  # The calls that a script names decide how its nodes are prepared.
        await mesh.work()
        await mesh.do("publish")
        await mesh.do("stream")
    await mesh.run_for(2)
    await mesh.publish('a', 'images/1')
"""
"""The script of a saved run, as release 0.6.0 wrote it."""


def outcome_of(path: Path) -> Outcome:
    return run_experiment(open_scenario(str(path)), "heap", 1)


def run_script(folder: Path, line: str) -> Outcome:
    path = folder / "script.py"
    path.write_text(
        f'"""Question: a. Method: b. Expectation: c."""\nSCENARIO = {PAIR | {"mode": "full"}}\n'
        f"async def experiment(mesh):\n    await mesh.run_for(2)\n    {line}\n"
    )
    return outcome_of(path)


@pytest.mark.parametrize("call", ['publish("a", "x")', 'do("stream", source="a", to="b")'])
def test_a_call_that_is_never_reached_leaves_the_trace_unchanged(tmp_path, call):
    unreached = run_script(tmp_path, f"if mesh.seed < 0: await mesh.{call}")
    assert unreached.trace_hash == run_script(tmp_path, "pass").trace_hash


@pytest.mark.long
def test_a_stream_works_although_the_script_does_not_spell_its_word(tmp_path):
    line = 'await mesh.do("str" + "eam", source="a", to="b", size_bytes=5000, writes=1)'
    (stream,) = run_script(tmp_path, line).streams
    assert (stream.code, stream.delivered_bytes) == ("", 5000)


@pytest.mark.parametrize("roster", ["neighbours", "all"])
@pytest.mark.long
def test_an_undeclared_file_is_the_input_of_a_job_from_another_node(roster):
    with Simulation(ORBITS | {"duration": "30s", "node": {"roster": roster}}) as mesh:
        mesh.run_for(2)
        assert mesh.publish(mesh.state("London").links[0].peer, "images/1")
        mesh.run_for(2)
        job = mesh.submit("London", "London", published="images/*")
        mesh.run_for(20)
        assert (mesh.job(job).status, mesh.job(job).delivered) == ("completed", 1)


@pytest.mark.long
def test_a_simulation_gets_a_thread_only_with_its_first_stream():
    before = set(threading.enumerate())
    with Simulation(PAIR) as mesh:
        mesh.do("stream", source="a", to="b", size_bytes=5000, writes=1, at=3)
        mesh.run_for(2)
        assert not set(threading.enumerate()) - before
        mesh.run_for(3)
        assert [each.name for each in set(threading.enumerate()) - before] == ["simulation"]
        assert (mesh.now_s, mesh._outcome().streams[0].delivered_bytes) == (5, 5000)


@pytest.mark.long
@pytest.mark.extended
def test_a_run_without_applications_imports_nothing_of_the_daemon():
    program = f"""
import sys, sim
with sim.Simulation({PAIR}, actions=["stream"]) as mesh:
    mesh.run_for(2)
    mesh.publish("a", "images/1")
    mesh.submit("a", "b", shards=1)
    mesh.finish()
print([name for name in sys.modules if name.startswith("meshd.daemon")])
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"


def test_a_saved_script_has_only_the_calls_and_an_earlier_one_still_repeats(tmp_path):
    with Simulation(PAIR, actions=["publish", "stream"]) as mesh:
        mesh.run_for(2)
        mesh.publish("a", "images/1")
        expected = mesh.finish().trace_hash
        script = mesh.save(tmp_path, report=False) / CALLS_FILE
    assert "(mesh):\n    await mesh.run_for(2)\n" in script.read_text()
    script.write_text(EARLIER_CALLS)
    assert outcome_of(tmp_path / "repeat.toml").trace_hash == expected


@pytest.mark.long
def test_a_run_with_versions_of_the_sky_refuses_a_model_and_repeats(tmp_path):
    with Simulation(ORBITS, actions=["publish-sky"]) as mesh:
        with pytest.raises(InputError, match="under one sky"):
            mesh.do("serve-model", source="London", at=2)
        expected = mesh.finish().trace_hash
        assert outcome_of(mesh.save(tmp_path, report=False) / "repeat.toml").trace_hash == expected


@pytest.mark.long
def test_a_stream_crosses_dormant_satellites():
    with Simulation(LAZY | {"duration": "8s"}) as mesh:
        mesh.do("stream", source="London", to="Sydney", size_bytes=50_000, writes=2, at=1)
        assert mesh.finish().met
        outcome = mesh._outcome()
    assert [(each.code, each.delivered_bytes) for each in outcome.streams] == [("", 50_000)]
    assert outcome.dormant > 350


def answers_of(mesh: Simulation, source: str) -> set[str]:
    """Send three requests, and return the nodes that have answered them, or the error codes."""
    mesh.do("infer", source=source, count=3)
    mesh.run_for(5)
    return {each.code or each.node for each in mesh._outcome().requests[-3:]}


@pytest.mark.long
def test_a_model_among_dormant_satellites_is_known_as_far_as_gossip_reaches():
    with Simulation(LAZY) as mesh:
        mesh.do("serve-model", source="s-1-1", on=["s-1-15"], at=1)
        mesh.run_for(5)
        assert answers_of(mesh, "s-1-5") == {"s-1-15"}
        assert answers_of(mesh, "s-1-6") == {"unknown-model"}
        mesh.ping("s-1-6", "s-1-1")
        mesh.run_for(1)
        assert answers_of(mesh, "s-1-6") == {"s-1-15"}
        assert mesh._outcome().dormant > 350


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("place", ["London", "Sydney"])
def test_a_model_over_a_place_moves_to_another_dormant_satellite(place):
    with Simulation(LAZY | {"liveness": {"at": "70s", "within": "30s"}}) as mesh:
        mesh.do("serve-model", source="London", over=[place], at=1)
        mesh.run_for(25)
        (first,) = answers_of(mesh, place)
        mesh.kill(first)
        mesh.run_for(30)
        (second,) = answers_of(mesh, place)
        assert second != first and second in mesh.satellites_over(place, 3000)
        assert mesh.finish().met


@pytest.mark.long
@pytest.mark.extended
def test_an_executor_finds_workers_among_dormant_satellites():
    with Simulation(LAZY | {"liveness": {"at": "1s", "within": "99s"}}) as mesh:
        mesh.do("map", source="London", count=4, at=2)
        assert mesh.finish().met
        (executor,) = mesh._run.mesh.users.executors.values()
        assert executor.log.is_closed and not executor.log.failure
