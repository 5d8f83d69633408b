"""Tests of the names that shards inherit from their input files."""

import msgspec
import pytest

from meshd.cli.job_stdin import STDIN_NAME
from meshd.core import JobSubmitted
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.source_names import source_name
from meshd.scheduler.jobs.states import JobRow
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND
from sim.engine.modelled_shards import HostWorkers
from sim.world import World
from tests.scheduler.zones import zone_worlds

HELD = ShardSpec("cid", held_by="node")


def row_of(shards, *labels):
    return JobRow(JobSpec("job", "command", tuple(shards)), 0, input_names=labels)


@pytest.mark.parametrize(
    ("shard", "label", "source"),
    [
        (ShardSpec("cid"), "12:30.csv", "12:30.csv"),
        (ShardSpec("cid"), "a\0b", "a\\x00b"),
        (ShardSpec("cid"), STDIN_NAME, ""),
        (HELD, "sat:12:30.csv", "12:30.csv"),
        (HELD, "sat:data/train/shard-0001.npz", "data/train/shard-0001.npz"),
        (HELD, "sat:tiles/cut@0123abcd/shard-0001.out", ""),
        (HELD, "sat:tiles/0123456789abcdef/shard-0001/a/b.png", "a/b.png"),
    ],
)
def test_a_source_has_no_node_and_no_job(shard, label, source):
    assert source_name(row_of([shard], label), 0) == source


def test_a_later_stage_has_a_source_only_if_it_descends_from_one_file():
    takes = [(), (), (), (0,), (3, 2), (0, 1), (5, 0)]
    row = row_of([ShardSpec(takes=each) for each in takes], "a", "b", *[""] * 5)
    assert [source_name(row, i) for i in range(7)] == ["a", "b", "", "a", "a", "", ""]


def names_seen(world, home, monkeypatch, labels, estimate_s=0.01, **more):
    """Run a job with a shard for each label, and return the name that each shard was given."""
    seen = {}
    modelled = HostWorkers._result

    def result(self, shard, *rest):
        seen[int(shard.command[0])] = shard.options.env.get("MESHD_INPUT_NAME", "")
        return modelled(self, shard, *rest)

    monkeypatch.setattr(HostWorkers, "_result", result)
    shards = tuple(ShardSpec(command=(str(i),)) for i in range(len(labels)))
    model = world.store(home, b"module")
    spec = JobSpec("job", "wasm", shards, model=model, estimate_s=estimate_s, guardians=1, **more)
    world.inject(world.host(home), JobSubmitted("named", msgspec.msgpack.encode(spec), labels))
    zone_worlds.run_until(world, lambda: len(seen) == len(labels), 60)
    return tuple(seen[i] for i in range(len(labels)))


def one_node():
    world = World(1, start=1_000 * SECOND)
    world.add("a", work=WorkPolicy(1, ("wasm",)))
    world.start()
    return world


@pytest.mark.long
def test_each_shard_of_a_batch_gets_its_own_name(monkeypatch):
    labels = tuple(f"file-{i}" if i % 3 else "" for i in range(120))
    assert names_seen(one_node(), "a", monkeypatch, labels) == labels


@pytest.mark.parametrize(
    ("env", "name"),
    [({"MESHD_INPUT_NAME": "own"}, "own"), ({f"V{i}": "" for i in range(64)}, ""), ({}, "a")],
)
def test_the_variables_of_the_job_go_first(monkeypatch, env, name):
    assert names_seen(one_node(), "a", monkeypatch, ("a",), env=env) == (name,)


@pytest.mark.long
@pytest.mark.extended
def test_names_reach_the_child_jobs_of_a_lattice(monkeypatch):
    monkeypatch.setattr(zone_worlds, "WORKER", WorkPolicy(2, ("wasm",)))
    world, names = zone_worlds.mesh(zone_worlds.ONE_RING, idle={*range(14)} - {7})
    assert names_seen(world, names[0], monkeypatch, ("a", "b"), 1.0) == ("a", "b")
