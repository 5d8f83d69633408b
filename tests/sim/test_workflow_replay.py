"""Tests of the reader of WfFormat, of the job that replays a workflow, and of its baselines."""

import gzip
import json
from math import inf
from pathlib import Path
from typing import Any

import msgspec
import pytest

from protocols.bounds import INPUTS_MAX, SHARDS_MAX, STAGES_MAX
from protocols.errors import InputError
from protocols.jobspec import JobSpec
from sim.engine.repeated_bytes import cid_of_compacted
from sim.outcomes.heft import Platform, heft_s, lower_bound_s
from sim.outcomes.metrics import compute_metrics
from sim.outcomes.workflows import workflow_rows
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, to_toml
from sim.scenario.hardware import Computer
from sim.scenario.input_files import version_files, with_version_files
from sim.scenario.modelled_files import ModelledFiles
from sim.scenario.wfformat import DataFile, Task, Workflow, inputs_of, parse_workflow, read_workflow
from sim.scenario.workflow_job import declared, workflow_job
from tests import outside_data
from tests.sim.modes.drawn_traffic import run_in, scenario_with
from tests.sim.sample_workloads import THIN
from tests.sim.script_bodies import run

MB = 1_000_000
GIB = 1 << 30


def task(name: str, reads: str = "", writes: str = "", parents: str = "", **measured: Any) -> Any:
    """Describe a task of one second. Names of files and of parents are separated by spaces."""
    files = {"inputFiles": reads.split(), "outputFiles": writes.split()}
    specified = {"id": name, "name": name, "parents": parents.split(), **files}
    return specified, {"id": name, "runtimeInSeconds": 1, **measured}


def text_of(*tasks: Any, **sizes: int) -> str:
    files = [{"id": name, "sizeInBytes": size} for name, size in sizes.items()]
    specification = {"tasks": [each for each, _ in tasks], "files": files}
    execution = {"tasks": [each for _, each in tasks]}
    return json.dumps({"workflow": {"specification": specification, "execution": execution}})


def parsed(*tasks: Any, **sizes: int) -> Workflow:
    return parse_workflow(text_of(*tasks, **sizes), "w.json")


def job_of(workflow: Workflow, cores_max: int = 1) -> JobSpec:
    """Return the job of a workflow as a node decodes it, which checks all bounds."""
    files = ModelledFiles(1, cid_of_compacted, hashed_max=0)
    spec = workflow_job(declared(workflow, cores_max), files, 0)
    return msgspec.msgpack.decode(msgspec.msgpack.encode(spec), type=JobSpec)


def final_sizes(spec: JobSpec) -> list[Any]:
    taken = {index for shard in spec.shards for index in shard.takes}
    return [shard.expected_bytes for index, shard in enumerate(spec.shards) if index not in taken]


CHAIN = text_of(
    task("second", "passed", "result", runtimeInSeconds=3),
    task("first", "raw", "passed log", runtimeInSeconds=2),
    raw=2 * MB,
    passed=90 * MB,
    log=MB // 2,
    result=MB,
)
"""Two tasks, listed in the wrong order and joined only by a file. The first has a final output."""


@pytest.mark.parametrize(
    ("name", "figures"),
    [
        ("montage-chameleon-2mass-005d-001", (58, 222, 21, 17.9, 199.9, 0)),
        ("epigenomics-chameleon-hep-1seq-100k-001", (41, 539, 105, 203.6, 353.3, 1)),
        ("1000genome-chameleon-2ch-100k-001", (52, 2_771, 205, 2_577.8, 1.3, 20)),
    ],
)
def test_recorded_workflows_have_the_figures_of_their_description(name: str, figures: Any):
    file = f"data/workflows/{name}.json.gz"
    if reason := outside_data.reason_to_skip(file):
        pytest.skip(reason)
    workflow = read_workflow(outside_data.path(file))
    assert figures == (
        len(workflow),
        round(sum(each.seconds for each in workflow)),
        round(lower_bound_s(workflow, Platform(Computer(1_000), (), 1, 1, 1))),
        round(sum(file.size_bytes for file in inputs_of(workflow)) / MB, 1),
        round(sum(each.passed_bytes for each in workflow) / MB, 1),
        sum(each.cores > 1 for each in workflow),
    )


def test_a_final_output_of_a_task_with_children_reaches_the_sink():
    spec = job_of(parse_workflow(CHAIN, "w.json"))
    assert [shard.takes for shard in spec.shards] == [(), (0,), (0,)]
    assert [shard.weight * spec.work(shard).estimate_s for shard in spec.shards] == [2, 0.001, 3]
    assert final_sizes(spec) == [MB // 2, MB]


def test_a_file_with_several_writers_comes_from_the_parents():
    workflow = parsed(task("a", "", "x"), task("b", "x", "x", "a"), task("c", "x", "", "b"), x=5)
    assert [each.reads for each in workflow] == [(), (DataFile("x", 5, 0),), (DataFile("x", 5, 1),)]
    assert inputs_of(parsed(task("a", "x", "x"), x=5)) == (DataFile("x", 5),)


def test_a_dependency_needs_no_file_and_a_task_no_time():
    spec = job_of(parsed(task("a", runtimeInSeconds=0), task("b", parents="a")))
    assert [shard.takes for shard in spec.shards] == [(), (0,)]


def test_a_stage_declares_the_cores_and_the_peak_memory_of_its_tasks():
    measured = [(150, 20), (99, 600), (151, 512), (790, 0)]
    tasks = (
        task(f"t{cpu}", avgCPU=cpu, memoryInBytes=size << 20, command={"program": "p"})
        for cpu, size in measured
    )
    spec = job_of(parsed(*tasks), cores_max=4)
    limits = [spec.work(shard).limits for shard in spec.shards]
    sizes = [(each.slots, each.reservation_mb) for each in limits]
    assert sizes == [(1, 600), (1, 600), (2, 512), (4, 0)]


def test_more_kinds_than_stages_share_stages_by_size():
    tasks = [task(f"t{n}", memoryInBytes=(100 + n) << 20) for n in range(STAGES_MAX + 1)]
    spec = job_of(parsed(*tasks))
    assert {spec.work(shard).limits.memory_mb for shard in spec.shards} == {128, 164}


def test_more_parents_than_a_shard_can_take_are_joined_first():
    names = [f"t{n}" for n in range(INPUTS_MAX + 100)]
    tasks = [task(name, "", name) for name in names]
    spec = job_of(parsed(*tasks, task("last", " ".join(names)), **dict.fromkeys(names, 10)))
    assert [len(shard.takes) for shard in spec.shards[-2:]] == [INPUTS_MAX, 101]
    assert spec.shards[-2].expected_bytes == 10 * INPUTS_MAX


def test_outputs_above_one_blob_keep_their_size():
    spec = job_of(parsed(task("a", "", "x"), task("b", "x", "y"), x=2 * GIB + 9, y=GIB + 9))
    (reader,) = (shard for shard in spec.shards if len(shard.takes) > 1)
    assert [spec.shards[index].expected_bytes for index in reader.takes] == [GIB, GIB, 9]
    assert final_sizes(spec) == [GIB, 9]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("<html>", "not JSON"),
        (CHAIN[:-9], "not JSON"),
        ("[]", "not in WfFormat 1.5"),
        ('{"schemaVersion": "1.4", "workflow": {"tasks": []}}', "is 1.4; convert it"),
        (text_of(), "length >= 1"),
        (text_of(task("a", "x")), "'x' of task 'a' has no sizeInBytes"),
        (text_of(task("a", runtimeInSeconds=None)), "'a' has no runtimeInSeconds"),
        (text_of(task("a", runtimeInSeconds=-1)), r"tasks\[0\].runtimeInSeconds"),
        (text_of(task("a", parents="z")), "'z', which does not exist"),
        (text_of(task("a"), task("a", parents="a")), "two different entries"),
        (text_of(task("a", parents="b"), task("b", parents="a")), "cycle"),
        (text_of(task("a", "", "x"), task("b", "", "x"), task("c", "x"), x=1), "2 tasks write"),
    ],
    ids=lambda value: value[:20],
)
def test_a_workflow_that_cannot_be_replayed_is_refused_with_the_cause(text: str, cause: str):
    with pytest.raises(InputError, match=f"w.json.*{cause}"):
        parse_workflow(text, "w.json")


def test_a_workflow_with_more_tasks_than_a_job_has_shards_is_refused():
    with pytest.raises(InputError, match="10,001 tasks"):
        parsed(*(task(f"t{n}") for n in range(SHARDS_MAX + 1)))


def platform(*others: Computer, home_slots: int = 0) -> Platform:
    """Return a platform whose ground link carries a byte a second, and whose lasers ten."""
    return Platform(Computer(home_slots), others, 8, 8, 80)


def test_heft_sends_each_input_up_once_in_the_order_of_rank():
    # The shared file is up at 4 and the other at 6. The long tasks end at 14, and their outputs are
    # down at 17 and 20. The short task ends at 7, and its output is down at 8.
    shared = (DataFile("shared", 4),)
    long = Task("long", 10, reads=shared, final_bytes=3)
    short = Task("short", 1, reads=(DataFile("own", 2),), final_bytes=1)
    assert heft_s((short, long, long), platform(*[Computer(1)] * 3)) == 20
    assert heft_s((short, long, long), platform(*[Computer(1)] * 3, home_slots=3)) == 10


def test_heft_inserts_a_task_into_a_gap():
    # The first task waits until 5 for its input. The task of lower rank fits in before it.
    workflow = (Task("a", 10, reads=(DataFile("x", 5),)), Task("b", 5))
    assert heft_s(workflow, platform(Computer(1))) == 15


def test_heft_moves_a_child_only_if_the_lasers_are_worth_it():
    def fork(size: int) -> Workflow:
        child = Task("child", 4, (0,), (DataFile("x", size, 0),))
        return Task("parent", 1, passed_bytes=size), child, child

    two = platform(Computer(1), Computer(1))
    assert (heft_s(fork(20), two), heft_s(fork(50), two)) == (1 + 2 + 4, 1 + 4 + 4)


def test_the_baselines_know_cores_memory_and_speed():
    wide = (Task("wide", 6, cores=2),) * 2
    assert heft_s(wide, platform(Computer(3))) == 12
    assert lower_bound_s(wide, platform(Computer(3))) == 8
    assert heft_s(wide, platform(Computer(3), Computer(2, speed=3))) == 4
    assert lower_bound_s(wide[:1], platform(Computer(3), Computer(2, speed=3))) == 2
    large = (Task("large", 6, memory_mb=600),) * 2
    assert heft_s(large, platform(Computer(3, 1_000))) == 12
    assert heft_s(large, platform(Computer(3, 500))) == inf


def replaying(folder: Path, **job: Any) -> dict[str, Any]:
    """Return a scenario in which `a` has no slots, and a link of 1 MB/s to the only worker."""
    path = folder / "chain.json.gz"
    path.write_bytes(gzip.compress(CHAIN.encode()))
    jobs = [{"from": "a", "to": "a", "workflow": str(path), "at": "2s"} | job]
    return THIN | {"duration": "20s", "hardware": [{"nodes": "a", "slots": 0}], "jobs": jobs}


def test_a_replay_is_reported_beside_its_baselines(tmp_path: Path):
    outcome = run_in("flows", replaying(tmp_path) | {"liveness": {"at": "1s", "within": "19s"}})
    metrics = compute_metrics(outcome)
    # 2 s up, 2 + 3 s of work, 1 s down. The log comes down while the second task runs.
    assert (metrics["workflow_heft_s"], metrics["workflow_bound_s"]) == (8, 5)
    assert 1 <= metrics["workflow_time_ratio"] < 1.2
    assert 3.5 <= metrics["workflow_ground_mb"] < 3.5 * 1.1
    assert metrics["workflow_ground_ratio"] == pytest.approx(
        metrics["workflow_ground_mb"] / 3.5, abs=0.01
    )
    assert workflow_rows(outcome)[1][1].endswith("HEFT 8.0 s, lower bound 5.0 s")


@pytest.mark.long
def test_a_script_replays_a_file_beside_it_and_is_warned_of_a_hopeless_deadline(tmp_path: Path):
    keys = replaying(tmp_path) | {"jobs": [], "mode": "flows", "duration": "3s"}
    body = """
        await mesh.run_until(2)
        await mesh.submit("a", "a", workflow="chain.json.gz", deadline_s=7)
    """
    (warning,) = run(tmp_path, body, **keys).warnings
    assert warning.startswith("even HEFT needs 8 s for chain.json.gz: raise deadline_s")


def test_a_run_keeps_a_copy_of_its_workflow(tmp_path: Path):
    scenario = scenario_with(replaying(tmp_path))
    assert parse_scenario(to_toml(scenario)) == scenario
    assert version_files(with_version_files(scenario, lambda name: "copy")) == ("copy",)


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"shards": 2}, "remove `shards`"),
        ({"estimate_s": 2}, "remove `estimate_s`"),
        ({"to": "b"}, "return to `from`"),
        ({"workflow": "absent.json"}, r"cannot read .*absent.json.*jobs\[0\].workflow"),
    ],
)
def test_a_job_that_contradicts_its_workflow_is_refused(tmp_path: Path, keys: Any, cause: str):
    with pytest.raises(ScenarioError, match=cause):
        run_in("flows", replaying(tmp_path, **keys))
