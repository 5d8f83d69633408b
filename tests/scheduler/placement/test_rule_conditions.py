"""A placement rule knows the condition of nodes if they announce it, and can refuse a shard."""

import msgspec
import pytest

from meshd.scheduler.placement.load_beacon import BeaconPublisher
from meshd.scheduler.placement.own_rule import check_placement
from protocols.appended import shortened
from protocols.errors import InputError
from protocols.record import Beacon, Condition
from protocols.types import MINUTE, SECOND
from sim import Simulation
from tests.scheduler.placement.own_rule_jobs import rule, run_job

IDLE = Beacon(1, 0, 0, 0, 1.0, ("onnx",))


def views_of(place, node, **job):
    """Submit a job at the first of two cubesats, and return what its rule was given."""
    calls = []

    def recording(view, shard):
        calls.append((view, shard))
        return place(view, shard)

    power = {"craft": "cubesat", "start_charge": 0.9}
    cables = [{"between": ["a", "b"]}]
    node = {"placement": recording, **power, **node}
    scenario = {"members": ["a", "b"], "cables": cables, "duration": "2m", "node": node}
    with Simulation(scenario) as mesh:
        mesh.run_for(65)
        mesh.submit("a", "a", **{"shards": 1, "estimate_s": 1, **job})
        mesh.run_for(10)
    return calls


def test_a_rule_in_a_scenario_makes_nodes_announce_their_condition(capsys):
    ((view, _),) = views_of(lambda view, shard: max(view.nodes, key=lambda n: n.charge), {})
    assert [node.condition_age_ns for node in view.nodes] == [0, 5 * SECOND]
    assert "guess" not in capsys.readouterr().err


def test_an_unannounced_condition_is_none_and_reading_the_guess_warns_once(capsys):
    ((view, _),) = views_of(lambda view, shard: view.own, {"announce_condition": False})
    own, other = view.nodes
    assert own.charge == round(100 * own.state_of_charge) > 80
    unknown = other.state_of_charge, other.temperature_c, other.backlog_ns, other.condition_age_ns
    assert (unknown, capsys.readouterr().err) == ((None,) * 4, "")
    assert other.charge == other.charge == 100
    assert capsys.readouterr().err.count("read node.charge of b, which is a guess") == 1


def test_a_verification_copy_has_the_number_of_its_shard():
    calls = views_of(lambda view, shard: view.nodes[0], {}, verify="dup")
    assert [shard.number for _, shard in calls] == [0, 0]


def test_the_size_of_an_input_counts_although_another_node_holds_it():
    sizes = []

    def place(view, shard):
        sizes.append(shard.input_bytes)
        return view.nodes[0]

    scenario = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1m"}
    with Simulation(scenario | {"node": {"placement": place}}) as mesh:
        mesh.run_for(3)
        mesh.client("b").publish("raw/picture", bytes(700_000))
        mesh.run_for(3)
        sizes.clear()
        mesh.submit("a", "a", published="raw/*", model_bytes=1_000, estimate_s=1)
        mesh.run_for(5)
    assert set(sizes) == {701_000}


def test_an_idle_node_announces_once_a_minute_only_if_it_is_told_to():
    quiet, announcing = BeaconPublisher(), BeaconPublisher()
    announcing.announce(lambda now: Condition(None, None, now))
    for publisher in (quiet, announcing):
        publisher.set_known(IDLE)
    sent, now = [], SECOND
    while now < 4 * MINUTE:
        for effect in announcing.update(IDLE, now):
            announcing.on_own(effect.body)
            sent.append(effect.body.condition.backlog_ns)
        now = announcing.publish_at
    assert sent == [SECOND, MINUTE, 2 * MINUTE, 3 * MINUTE]
    assert [effect.body for effect in quiet.update(IDLE, SECOND)] == [IDLE]
    assert (quiet.update(IDLE, MINUTE), quiet.publish_at) == ([], None)


def test_a_condition_is_only_appended_to_the_items_of_a_beacon():
    announced = msgspec.structs.replace(IDLE, condition=Condition(0.5, 300.0, 0))
    assert len(shortened(IDLE)) == 8
    assert shortened(announced) == (*shortened(IDLE), None, None, None, None, announced.condition)


REFUSES_ONE = """
def place(view, shard):
    return shard.refuse("too-costly", "no battery") if shard.number == 1 else view.nodes[0]
"""


@pytest.mark.long
@pytest.mark.parametrize("guardians", [1, 3])
@pytest.mark.parametrize(("keep_going", "outputs"), [(False, 0), (True, 2)])
def test_a_refused_shard_fails_its_job_with_the_code_of_the_rule(keep_going, outputs, guardians):
    check_placement(rule(REFUSES_ONE))
    keys = {"keep_going": keep_going, "guardians": guardians}
    world, job = run_job(REFUSES_ONE, shards=3, **keys)
    assert (job.row.status.value, job.row.code) == ("failed", "rule-too-costly")
    assert (job.shards[1].row.code, job.shards[1].row.message) == ("rule-too-costly", "no battery")
    assert sum(shard.row.output is not None for shard in job.shards) == outputs
    assert not world.recorder.failures


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ("max(view.nodes, key=lambda node: node.state_of_charge)", "NoneType"),
        ("min(view.nodes, key=lambda node: node.backlog_ns)", "NoneType"),
        ("min(view.nodes, key=lambda n: n.condition_age_ns is None or -n.temperature_c)", "None"),
        ("view.own if view.own.charge > 50 else None", "NoneType"),
        ("shard.refuse('Too costly')", "not a valid code"),
    ],
)
def test_the_check_refuses_a_rule_that_fails_on_values_of_any_mesh(answer, cause):
    with pytest.raises(InputError, match=cause):
        check_placement(rule(f"def place(view, shard):\n    return {answer}\n"))


@pytest.mark.parametrize(
    ("key", "cause"),
    [("-node.light_change_ns", "always sunlit"), ("1 / node.charge", "an empty battery")],
)
def test_the_check_warns_of_a_rule_that_fails_on_values_of_some_meshes(key, cause, capsys):
    check_placement(rule(f"def place(v, s):\n    return min(v.nodes, key=lambda node: {key})\n"))
    assert cause in capsys.readouterr().err
