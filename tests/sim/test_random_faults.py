"""Checks the faults that `random_faults` samples, and that they strike and end."""

import pickle
from pathlib import Path

import pytest
from click.testing import CliRunner

from protocols.types import HOUR, MINUTE, SECOND
from sim import Simulation
from sim.cli import app
from sim.faults.random_faults import (
    DEFAULT_KINDS,
    OPT_IN_KINDS,
    ROUNDS_MAX,
    RandomFaults,
    timeline_entry,
)
from sim.faults.registry import SICK_DISK_FAULTS
from sim.scenario.driver_support import unsupported_reason
from sim.scenario.errors import ScenarioError, Unsupported
from sim.scenario.files import action_from_mapping, scenario_from_mapping
from sim.scenario.node_selection import affected_nodes, link_ends
from sim.scenario.schedule import ends_of
from sim.scenario.script_actions import CALLS_FILE
from sim.scenario.topology import build_topology

LINE = {
    "name": "line",
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "5m",
}
NOW = scenario_from_mapping(LINE).start + 1_234_567_891


def sample(
    length_ns=30 * SECOND,
    kinds=None,
    nodes=None,
    driver="heap",
    warn=pytest.fail,
    seeds=50,
    long_faults=True,
    sick_disks=True,
    **keys,
):
    scenario = scenario_from_mapping(LINE | keys)
    topology = build_topology(scenario, Path())
    sources = (RandomFaults(scenario, seed, driver, warn) for seed in range(seeds))
    return [
        f
        for each in sources
        for f in each.sample(
            topology, NOW, length_ns, kinds, nodes, long_faults=long_faults, sick_disks=sick_disks
        )
    ]


@pytest.mark.parametrize("length_ns", [SECOND, 30 * SECOND + 1])
def test_every_fault_begins_and_ends_within_the_period(length_ns):
    for fault in sample(length_ns):
        (end,) = ends_of(fault.action, fault.at)
        assert NOW <= fault.at < end.at <= NOW + length_ns


def test_every_kind_is_in_the_manual_and_gives_entries_of_a_timeline():
    manual = (Path(__file__).parents[2] / "docs/simulation/faults.md").read_text("utf-8")
    for kind in (*DEFAULT_KINDS, *OPT_IN_KINDS, *SICK_DISK_FAULTS):
        assert f"`{kind}`" in manual
        for fault in sample(kinds=kind, seeds=1):
            assert action_from_mapping(timeline_entry(fault.action)) == fault.action


def test_only_the_chosen_nodes_and_their_links_fail():
    targets = {affected_nodes(each.action) for each in sample(nodes="a")}
    assert targets == {("a",), ("a", "b"), ("b", "a")}


def test_no_crash_wakes_a_node_that_is_asleep():
    faults = sample(kinds="crash", node={"asleep": ["c"]})
    assert {each.action.nodes for each in faults} == {("a",), ("b",)}


def test_only_contacts_of_the_period_are_cut():
    contacts = [
        {"between": ["a", "b"], "from": "0s", "to": "20s"},
        {"between": ["b", "c"], "from": "2m", "to": "3m"},
    ]
    faults = sample(kinds="flap", cables=[], contacts=contacts)
    assert {link_ends(each.action) for each in faults} == {("a", "b"), ("b", "a")}
    with pytest.raises(ScenarioError, match="needs a cable or a planned contact"):
        sample(kinds="flap", nodes="c", cables=[], contacts=contacts)


def test_the_order_of_kinds_and_nodes_changes_nothing():
    one = sample(kinds=["crash", "loss"], nodes=["a", "b"])
    assert one == sample(kinds=["loss", "crash"], nodes=["b", "a"])


def test_without_long_faults_a_long_period_has_more_faults_up_to_a_limit():
    faults = sample(24 * HOUR, "crash", seeds=1, long_faults=False, duration="2d")
    assert ROUNDS_MAX <= len(faults) <= 3 * ROUNDS_MAX


def test_a_day_has_few_faults_of_seconds_to_hours():
    faults = sample(24 * HOUR, "crash", seeds=20, duration="2d")
    spans = [(each.at, ends_of(each.action, each.at)[0].at) for each in faults]
    lengths = sorted(finish - begin for begin, finish in spans)
    assert len(faults) <= 20 * 15
    assert lengths[0] < 20 * SECOND and 2 * HOUR < lengths[-1] <= 3 * HOUR
    assert all(finish <= NOW + 24 * HOUR for _, finish in spans)


def test_sick_disks_come_on_top_of_the_other_faults_unless_they_are_left_out():
    def kinds_of(faults):
        return {getattr(each.action, "how", "blobs") for each in faults}

    every, without = sample(), sample(sick_disks=False)
    assert kinds_of(every) == {"blobs", "full", "locked", "hangs"}
    assert kinds_of(without) == {"blobs"}
    assert [each for each in every if each in without] == without


def test_ten_minutes_have_no_long_faults():
    keys = {"seeds": 3, "duration": "1h"}
    assert sample(10 * MINUTE, **keys) == sample(10 * MINUTE, long_faults=False, **keys)


@pytest.mark.long
@pytest.mark.parametrize("keys", [{}, {"long_faults": False}])
def test_saved_calls_keep_their_faults_even_if_they_are_older_than_the_keyword(keys, tmp_path):
    with Simulation(LINE | {"duration": "11m"}) as mesh:
        mesh.random_faults("11m", kinds="crash", nodes="c", **keys)
        trace = mesh.finish().trace_hash
        keyword = b", long_faults=False" * bool(keys) + b", sick_disks=True"
        pickle.loads(pickle.dumps(mesh).replace(keyword, b" " * len(keyword))).close()
        script = mesh.save(tmp_path, report=False) / CALLS_FILE
    script.write_bytes(script.read_bytes().replace(keyword, b""))
    words = ["run", str(tmp_path / "repeat.toml"), "--no-out"]
    assert trace in CliRunner().invoke(app, words).output


def test_real_daemons_get_the_kinds_that_they_support():
    assert not any(unsupported_reason(each.action, "real") for each in sample(driver="real"))
    warnings = []
    assert sample(kinds=["crash", "loss"], driver="real", warn=warnings.append)
    assert "cannot inject 'loss'" in warnings[0]
    with pytest.raises(Unsupported, match="cannot inject 'loss'"):
        sample(kinds="loss", driver="real")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"duration": 0}, "at least 1 s"),
        ({"duration": "6m"}, "outlast the scenario"),
        ({"kinds": "crush"}, "crash"),
        ({"kinds": "EIO"}, "would not end in time"),
        ({"kinds": []}, "one or more names"),
        ({"long_faults": "no"}, "True or False"),
        ({"sick_disks": False, "kinds": "hanging disk"}, "leaves out"),
        ({"nodes": 3}, "one or more names"),
        ({"nodes": "z"}, "z"),
        ({"omit": ["crash"]}, "use `kinds`"),
    ],
)
def test_bad_arguments_are_refused(keys, message):
    with Simulation(LINE) as mesh, pytest.raises(ScenarioError, match=message):
        mesh.random_faults(**{"duration": 30, **keys})


@pytest.mark.long
def test_a_copy_and_the_returned_entries_repeat_the_run():
    with Simulation(LINE, 2) as mesh, Simulation(LINE, 2) as by_hand:
        for fault in mesh.random_faults("30s"):
            by_hand.do(fault)
        assert mesh.now_s == 0
        with mesh.copy() as copy, Simulation(LINE, 2) as calm:
            traces = [each.finish().trace_hash for each in (mesh, copy, by_hand, calm)]
    assert traces[0] == traces[1] == traces[2] != traces[3]


@pytest.mark.long
@pytest.mark.parametrize("driver", ["heap", pytest.param("real", marks=pytest.mark.extended)])
def test_the_mesh_works_after_its_faults(driver):
    with Simulation(LINE, driver=driver) as mesh:
        mesh.random_faults(6)
        mesh.random_faults(6, kinds="crash during recovery")
        mesh.run_for(10)
        assert mesh.next_arrival(of=mesh.post("a", "c"))
