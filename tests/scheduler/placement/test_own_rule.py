"""A user's placement rule decides where shards run, in nodes, scenarios and the benchmark."""

import json
import pickle

import networkx as nx
import pytest
from click.testing import CliRunner

from meshd.orbits.contacts.link_policy import policy_for
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from meshd.scheduler.placement.own_rule import check_placement
from protocols.errors import InputError
from sim.benchmarks import layout
from sim.cli import app
from tests.scheduler.placement.own_rule_jobs import rule, run_job

FARTHEST = "def place(view, shard):\n    return view.nodes[-1]\n"
EARLIEST = "def place(view, shard):\n    return min(view.nodes, key=lambda node: node.finish_ns)\n"


def holders(world, job):
    return [world.name_of(shard.row.holder) for shard in job.shards]


@pytest.mark.long
def test_the_choice_of_the_rule_is_final_although_other_nodes_are_idle():
    world, job = run_job(FARTHEST, shards=4)
    assert (job.row.status.value, holders(world, job)) == ("completed", ["d"] * 4)
    chosen, *others = world.node("a").scheduler.coordinator.placement_of(job.job, 3)[1]
    assert (world.name_of(chosen.node), chosen.why) == ("d", "the placement rule chose it")
    assert len(others) == 3


@pytest.mark.long
def test_tiny_shards_are_not_batched_past_the_rule():
    source = (
        "def place(view, shard):\n    return next((n for n in view.nodes if n.name == 'c'), None)"
    )
    world, job = run_job(source, shards=70, estimate_s=0.002)
    assert (job.row.status.value, set(holders(world, job))) == ("completed", {"c"})


@pytest.mark.long
def test_the_view_includes_the_shards_that_were_just_placed():
    world, job = run_job(EARLIEST, shards=4)
    assert holders(world, job) == list("abcd")


def test_a_rule_that_fails_ends_the_job_and_not_the_node():
    world, job = run_job("def place(view, shard):\n    return 1 / 0\n", shards=2)
    assert (job.row.status.value, job.row.code) == ("failed", "bad-function")
    assert world.recorder.failures[0].startswith("mine.py:2: ZeroDivisionError")


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        ("def place(view):\n    pass", r"must take \(view, shard\)"),
        ("def place(view, shard):\n    return view.nodes[0].name", "expected one of view.nodes"),
        ("def place(view, shard):\n    return view.nodes[1]", "mine.py:2: IndexError"),
        ("import random\ndef place(view, shard):\n    return random.choice(view.nodes)", "again"),
        (
            "n = []\ndef place(v, s):\n    n.append(1)\n    return v.nodes[len(n) % len(v.nodes)]",
            "again",
        ),
    ],
)
def test_the_check_refuses_a_rule_with_the_cause(source, cause):
    with pytest.raises(InputError, match=cause) as raised:
        check_placement(rule(source))
    assert pickle.loads(pickle.dumps(raised.value)).message == raised.value.message


def test_the_benchmark_takes_a_connected_patch_of_a_large_constellation(monkeypatch):
    sky = sky_from_preset("iridium")
    whole = layout.layout_of(sky, policy_for(sky), WALKER_EPOCH)
    monkeypatch.setattr(layout, "JUDGED_SATELLITES_MAX", 20)
    patch = layout.layout_of(sky, policy_for(sky), WALKER_EPOCH)
    for each, size in ((whole, 66), (patch, 20)):
        graph = nx.Graph(each.links.tolist())
        assert (len(each.positions_km), len(graph), nx.is_connected(graph)) == (size, size, True)


@pytest.mark.long
@pytest.mark.extended
def test_judge_ranks_a_sensible_rule_between_the_built_in_one_and_chance(tmp_path):
    (tmp_path / "mine.py").write_text(EARLIEST + "def never(view, shard):\n    print(shard)\n")
    words = "judge --constellation iridium --worlds 80% --policies meshd,random --seeds 1 --json"
    command = [*words.split(), "--processes", "1", "--placement"]
    rows = json.loads(CliRunner().invoke(app, [*command, f"{tmp_path}/mine.py:place"]).stdout)
    mean_s = {row["policy"].rpartition(":")[2]: row["mean_s"] for row in rows}
    assert mean_s["meshd"] < mean_s["place"] < mean_s["random"]
    refused = CliRunner().invoke(app, [*command, f"{tmp_path}/mine.py:never"])
    assert (refused.exit_code, "still leaves shards unplaced" in refused.stderr) == (2, True)
