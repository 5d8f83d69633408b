"""A `Simulation` takes Python's functions and times, and can be copied."""

import copy
import pickle
from datetime import UTC, datetime, timedelta, timezone
from fractions import Fraction

import pytest

from protocols.errors import InputError
from sim import Simulation
from sim.experiment import open_scenario, run_experiment
from sim.report.run_folder import read_outcome
from sim.scenario.errors import ScenarioError, Unsupported

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "8s"}
RING = {"constellation": "D:8000:55:6/1/0", "duration": "6s"}
START = datetime(2026, 1, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)


class RoundRobin:
    def __init__(self):
        self.turn = 0

    def __call__(self, view, shard):
        self.turn += 1
        return view.nodes[self.turn % len(view.nodes)]


def ring_with(key, rule):
    table, name = key.split(".")
    return Simulation(RING | {table: {name: rule}})


def work(mesh):
    mesh.run_for(2)
    mesh.send(mesh.names[0], mesh.names[2])
    mesh.submit(mesh.names[0], mesh.names[0], shards=1, estimate_s=0.1)
    mesh.run_for(1)
    return mesh


def repeated(folder):
    return run_experiment(open_scenario(str(folder / "repeat.toml")), "heap", 1).trace_hash


@pytest.mark.long
@pytest.mark.parametrize(
    "copied", [Simulation.copy, copy.copy, lambda mesh: pickle.loads(pickle.dumps(mesh))]
)
def test_a_copy_has_the_same_future_and_leaves_the_original_alone(copied):
    mesh = Simulation(PAIR | {"node": {"placement": RoundRobin}})
    mesh.run_for(2 * SECOND)
    mesh.run_until(1)
    with pytest.raises(ScenarioError):
        mesh.kill("nobody")
    mesh.submit("a", "a", shards=3, estimate_s=1)
    mesh.run_for(0.5)
    twin = copied(mesh)
    what_if = copied(twin)
    assert twin.warnings == mesh.warnings != ()
    what_if.kill("b")
    other = what_if.finish().trace_hash
    what_if.close()
    assert mesh.now_s == twin.now_s == 2.5
    assert mesh.finish().trace_hash == twin.finish().trace_hash != other
    with pytest.raises(ScenarioError, match="has finished"):
        copied(mesh).run_for(1)


@pytest.mark.long
def test_a_copy_that_would_differ_is_refused_and_leaves_the_rule_alone():
    rule = RoundRobin()
    mesh = work(ring_with("node.placement", rule))
    with pytest.raises(ScenarioError, match="replay of its calls differs"):
        mesh.copy()
    assert rule.turn == 1
    mesh.run_for(Fraction(1))
    with pytest.raises(ScenarioError, match=r"cannot be copied.*Fraction"):
        mesh.copy()


@pytest.mark.long
def test_two_link_policies_of_one_name_give_their_own_links():
    for peer in (1, 5):
        mesh = ring_with("link.isl", lambda sky, at, peer=peer: [(0, peer)])
        mesh.run_for(2)
        assert [link.peer for link in mesh.state(mesh.names[0]).links] == [mesh.names[peer]]


@pytest.mark.long
@pytest.mark.parametrize("key", ["link.isl", "link.routing", "node.placement"])
@pytest.mark.parametrize("kind", [KeyError, InputError])
def test_the_exception_of_a_rule_reaches_the_caller(key, kind):
    error = kind("bad-function", "mine")

    def rule(*arguments):
        raise error

    with pytest.raises(kind) as caught:
        work(ring_with(key, rule))
    assert caught.value is error
    assert key in error.__notes__[0]


@pytest.mark.long
@pytest.mark.parametrize(("later", "kind"), [(["left"], InputError), ([], IndexError)])
def test_a_rule_that_fails_after_its_trial_stops_the_run(later, kind):
    answers = [None]
    mesh = ring_with("link.routing", lambda view, here, destination: answers[0])
    answers[:] = later
    with pytest.raises(kind, match=r"link\.routing"):
        work(mesh)
    for call in (mesh.finish, mesh.copy):
        with pytest.raises(ScenarioError, match="was stopped"):
            call()


@pytest.mark.long
def test_a_saved_run_names_the_rule_that_it_lacks_and_repeats_with_it(tmp_path):
    mesh = work(ring_with("node.placement", lambda view, shard: view.nodes[-1]))
    expected = mesh.finish().trace_hash
    with pytest.warns(RuntimeWarning, match="define rule in the folder's node_placement_object"):
        mesh.save(tmp_path, report=False)
    assert "cannot repeat" in read_outcome(tmp_path).warnings[-1]
    with pytest.raises(ScenarioError, match="cannot be repeated"):
        repeated(tmp_path)
    (tmp_path / "node_placement_object.py").write_text("def rule(v, s): return v.nodes[-1]")
    assert repeated(tmp_path) == expected


def test_an_object_that_cannot_work_is_refused_at_once():
    with pytest.raises(Unsupported, match=r"FILE\.py:FUNCTION"):
        Simulation(PAIR | {"node": {"placement": RoundRobin}}, driver="real")
    with pytest.raises(InputError, match="must take"):
        ring_with("node.placement", lambda: None)
    with pytest.raises(ScenarioError, match="pass trace=True"):
        Simulation(PAIR | {"node": {"placement": RoundRobin()}}, trace=False).copy()
    learner = RoundRobin()
    learner.on_hop = print
    with pytest.raises(ScenarioError, match="give the class"):
        ring_with("link.routing", learner)


@pytest.mark.long
def test_all_forms_of_a_time_give_one_trace(tmp_path):
    hashes = set()
    elsewhere = START.astimezone(timezone(timedelta(hours=2)))
    for span, instant in (
        ("{}s".format, "{}s".format),
        (float, int),
        (SECOND.__mul__, lambda seconds: elsewhere + seconds * SECOND),
    ):
        scenario = {
            "members": ["a", "b"],
            "epoch": elsewhere,
            "duration": span(10),
            "contacts": [{"between": ["a", "b"], "from": instant(0), "to": instant(7)}],
            "timeline": [{"do": "kill", "nodes": "b", "at": instant(1), "for": span(0.5)}],
        }
        mesh = Simulation(scenario)
        mesh.run_until(instant(2))
        mesh.run_for(span(0.25))
        mesh.send("a", "b", lifetime=span(3))
        mesh.skew("a", by=span(-1), at=instant(4))
        hashes.add(mesh.finish().trace_hash)
    assert hashes == {repeated(mesh.save(tmp_path, report=False))}


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"epoch": START.replace(tzinfo=None)}, "no time zone.*at epoch$"),
        ({"duration": START}, "is an instant.*at duration$"),
        ({"duration": -SECOND}, "negative"),
        ({"duration": True}, "duration"),
        ({"liveness": {"at": START - SECOND}}, "before the.*at liveness.at$"),
        ({"liveness": {"at": START}, "epoch_within": 60}, "seed chooses"),
    ],
)
def test_a_bad_time_is_explained(keys, message):
    with pytest.raises(ScenarioError, match=message):
        Simulation(PAIR | keys)
