"""`sim.Simulation`: a mesh that plain Python makes, steps and closes."""

import asyncio
import gc
import inspect
import signal
import sys
import threading
import weakref
from fractions import Fraction
from pathlib import Path
from textwrap import indent

import numpy as np
import pytest

from protocols.errors import InputError
from sim import Simulation
from sim.cli.trace import trace
from sim.drivers.scripts import call_script
from sim.experiment import ExperimentMesh, open_scenario, run_experiment
from sim.invariants.invariant import Violation
from sim.report.run_folder import read_record
from sim.scenario.actions import Kill
from sim.scenario.errors import ScenarioError
from sim.simulation import TOPOLOGIES_MAX

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "8s"}
ORBITS = {"constellation": "D:8000:55:6/2/1", "stations": ["London"], "duration": "6s"}

JOBS = """\
await mesh.run_for(2)
await mesh.submit(mesh.names[-1], mesh.names[-1], shards=2, estimate_s=1)
await mesh.next_arrival(2)
await mesh.kill(mesh.names[0], lasting=1)
"""
FILES = 'await mesh.run_for(2)\nawait mesh.publish("a", "images/1")\n'
MODELS = """\
await mesh.run_for(2)
await mesh.do("serve-model", source="a", on=["b"])
await mesh.run_for(3)
await mesh.do("infer", source="a", count=3)
"""


def hash_of_run(path: Path, seed: int = 1) -> str:
    return run_experiment(open_scenario(str(path)), "heap", seed).trace_hash


def step(calls: str, *meshes: Simulation) -> None:
    """Make each call of an experiment on all meshes in turn."""
    for line in calls.splitlines():
        for mesh in meshes:
            exec(line.removeprefix("await "), {"mesh": mesh})


def test_it_has_every_member_of_an_experiments_mesh_with_its_help():
    with Simulation(PAIR) as mesh:
        for name in dir(mesh._run.calls):
            assert name.startswith("_") or (name in dir(mesh) and name not in vars(Simulation))
    assert inspect.signature(Simulation.send) == inspect.signature(ExperimentMesh.send)
    assert Simulation.send.__doc__ == ExperimentMesh.send.__doc__


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "calls", "actions"),
    [
        (ORBITS, JOBS, []),
        (ORBITS | {"epoch_within": "1h", "truth": {"jitter": "1s"}}, JOBS, []),
        (PAIR, FILES, ["publish"]),
        (PAIR, MODELS, ["serve-model"]),
    ],
    ids=["jobs", "truth", "files", "models"],
)
def test_meshes_open_at_once_have_the_trace_of_a_script(tmp_path, scenario, calls, actions):
    script = tmp_path / "same.py"
    script.write_text(
        f'"""Question: a. Method: b. Expectation: c."""\nSCENARIO = {scenario}\n'
        f"async def experiment(mesh):\n{indent(calls, '    ')}"
    )
    with (
        Simulation(scenario, 2, actions=actions) as other,
        Simulation(scenario, 3) as mesh,
        Simulation(script, 3) as from_file,
    ):
        step(calls, other, mesh, from_file)
        expected = hash_of_run(script, 3)
        assert other.finish().trace_hash != expected
        assert mesh.finish().trace_hash == from_file.finish().trace_hash == expected
        assert "replace the script same.py" in from_file.warnings[0]
        assert hash_of_run(mesh.save(tmp_path / "run", report=False) / "repeat.toml", 3) == expected


@pytest.mark.long
def test_a_served_model_leaves_the_process_as_it_was(tmp_path, monkeypatch, capfd):
    def process() -> object:
        handlers = [signal.getsignal(each) for each in (signal.SIGINT, signal.SIGTERM)]
        return handlers, sys.get_asyncgen_hooks(), gc.get_threshold()

    async def cell() -> None:
        before = process()
        with Simulation(PAIR) as mesh:
            step(MODELS, mesh)
            await asyncio.sleep(0)
            assert process() == before
            mesh.run_until(1)
            assert mesh.warnings[-1].startswith(Path(__file__).name)

    monkeypatch.chdir(tmp_path)
    loop = asyncio.new_event_loop()  # `asyncio.run` would install a handler itself.
    loop.run_until_complete(cell())
    loop.close()
    assert capfd.readouterr() == ("", "")
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.parametrize(
    ("calls", "actions"), [(JOBS, []), (MODELS, ["infer"])], ids=["job", "model"]
)
def test_closing_or_dropping_a_mesh_frees_its_nodes_and_its_thread(calls, actions):
    threads = set(threading.enumerate())
    meshes = [Simulation(PAIR, actions=actions) for _ in range(2)]
    step(calls, *meshes)
    worlds = [weakref.ref(mesh._run.mesh.world) for mesh in meshes]
    meshes[0].close()
    del meshes[1]
    while gc.collect():
        pass
    assert [world() for world in worlds] == [None, None]
    assert set(threading.enumerate()) <= threads
    with pytest.raises(ScenarioError, match="is closed"):
        meshes[0].run_for(1)


@pytest.mark.long
def test_a_saved_folder_repeats_computed_and_refused_calls(tmp_path, capsys):
    with Simulation(PAIR | {"link": {"loss": np.float64(0.01)}}, np.int64(1)) as mesh:
        mesh.run_for(np.float32(1.5))
        with pytest.raises(ScenarioError):
            mesh.kill("nobody")
        with pytest.raises(TypeError):
            mesh.run_for()
        mesh.submit("a", "a", shards=np.int64(2), on=(name for name in "b"))
        assert read_record(mesh.save(tmp_path, report=False)).incomplete
        mesh.do(Kill(nodes="b"))
        mesh.do("send", **{"from": "a", "to": "b"})
        mesh.measure("reward", float("nan"))
        assert mesh.finish().met
        with pytest.raises(ScenarioError, match="has finished"):
            mesh.run_for(1)
        record = read_record(mesh.save(tmp_path, report=False))
    assert not record.incomplete
    assert hash_of_run(Path(record.command.split()[2])) == record.trace_hash
    trace(tmp_path, run_code=True)
    assert ">SendFrame" in capsys.readouterr().out
    with Simulation(PAIR, 2) as other, pytest.raises(InputError, match="give another folder"):
        other.save(tmp_path)


def test_a_run_of_packets_alone_is_repeated_with_whole_nodes(tmp_path):
    with Simulation(PAIR) as mesh:
        mesh.send("a", "b")
        result = mesh.finish()
        assert result.mode == "full"
        assert hash_of_run(mesh.save(tmp_path, report=False) / "repeat.toml") == result.trace_hash


@pytest.mark.parametrize("lengths", [[1, 1, 1], [Fraction(1)]])
def test_a_folder_that_lacks_calls_refuses_to_repeat_the_run(tmp_path, monkeypatch, lengths):
    monkeypatch.setattr(call_script, "CALLS_MAX", 2)
    with Simulation(PAIR) as mesh:
        for length in lengths:
            mesh.run_for(length)
        assert mesh.warnings == ()
        mesh.save(tmp_path, report=False)
    assert "cannot repeat" in read_record(tmp_path).warnings[-1]
    with pytest.raises(ScenarioError, match="cannot be repeated"):
        hash_of_run(tmp_path / "repeat.toml")


@pytest.mark.parametrize("error", [KeyboardInterrupt(), Violation("planted", "by the test")])
def test_a_run_that_was_stopped_is_saved_as_such_and_cannot_succeed(tmp_path, error):
    def fail() -> None:
        raise error

    with Simulation(PAIR) as mesh:
        mesh._run.mesh.world.schedule(mesh.now + 10**9, fail, ())
        with pytest.raises(type(error)):
            mesh.run_for(2)
        with pytest.raises(ScenarioError, match="stopped after 1 s"):
            mesh.finish()
        record = read_record(mesh.save(tmp_path, report=False))
    assert record.incomplete and not record.met


def test_a_run_is_the_same_without_its_trace():
    with Simulation(PAIR) as traced, Simulation(PAIR, trace=False) as plain:
        step(JOBS, traced, plain)
        assert repr(traced.finish().metrics) == repr(plain.finish().metrics)
        assert traced.finish().trace_hash and not plain.finish().trace_hash


@pytest.mark.long
def test_episodes_share_the_plans_of_the_latest_scenarios():
    plan = Simulation(ORBITS, 1).plan
    assert Simulation(dict(ORBITS), 2).plan is plan
    for seconds in range(TOPOLOGIES_MAX):
        assert Simulation(ORBITS | {"duration": f"{100 + seconds}s"}).plan is not plan
    assert Simulation(ORBITS, 1).plan is not plan


@pytest.mark.long
def test_an_episode_sees_a_catalogue_that_has_changed(tmp_path):
    bundled = open_scenario("quickstart").folder / "oneweb-2025-09-23.tle"
    scenario = {"catalog": tmp_path / "own.tle", "epoch": "2025-09-23T12:00:00Z", "duration": "1s"}
    for count in (2, 3):
        scenario["catalog"].write_text("\n".join(bundled.read_text().splitlines()[: 3 * count]))
        assert len(Simulation(scenario).names) == count


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"scenario": 3}, "is not a scenario"),
        ({"scenario": "quickstrat"}, "quickstart"),
        ({"scenario": PAIR | {"cable": []}}, "cables"),
        ({"scenario": PAIR | {"node": {"asleep": ["c"]}}}, "node.asleep"),
        ({"scenario": PAIR, "seed": None}, "whole number"),
        ({"scenario": PAIR, "actions": ["serve_model"]}, "serve-model"),
    ],
)
def test_a_bad_argument_is_explained(keys, message):
    with pytest.raises(ScenarioError, match=message):
        Simulation(**keys)


@pytest.mark.parametrize("at", [None, 3])
def test_an_action_that_needs_prepared_nodes_says_how_to_get_them(tmp_path, at):
    with Simulation(PAIR) as mesh:
        with pytest.raises(InputError, match=r'actions=\["publish-sky"\]'):
            mesh.publish_sky("a", "new.tle", at=at)
        result = mesh.finish()
        assert result.met
        assert hash_of_run(mesh.save(tmp_path, report=False) / "repeat.toml") == result.trace_hash


@pytest.mark.parametrize(
    "keys",
    [{"outputs_of": "first"}, {"published": "clean/*"}, {"shards": 2, "count": 2, "rate_hz": 5}],
    ids=lambda keys: next(iter(keys)),
)
@pytest.mark.long
def test_the_keys_of_a_job_work_alike_in_a_file_in_do_and_in_submit(keys):
    ends = {"from": "a", "to": "a"}
    first = ends | {"name": "first", "shards": 2, "estimate_s": 0.1, "publish": "clean", "at": "2s"}
    keys = keys | {"name": "second", "estimate_s": 0.1, "at": "5s"}
    with (
        Simulation(PAIR | {"jobs": [first, ends | keys]}) as filed,
        Simulation(PAIR | {"jobs": [first]}) as done,
        Simulation(PAIR | {"jobs": [first]}) as submitted,
    ):
        done.do("submit", **ends, **keys)
        submitted.submit("a", "a", **keys)
        assert len({mesh.finish().trace_hash for mesh in (filed, done, submitted)}) == 1
        assert submitted._outcome().jobs[1].delivered == 2
