"""A job with a new key reaches no node of the previous release, which would silently ignore it.

`limits.scratch_mb` stands in for such a key, and the node b lacks its feature.
"""

import dataclasses

import msgspec
import pytest
from msgspec import inspect
from msgspec.structs import replace

from meshd.client import Job
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.job_keys import JOB_KEYS, KeyRow, needed_features
from protocols.errors import MeshError, message_parts
from protocols.features import V12
from protocols.jobspec import JobSpec, Limits, ResidentSpec, ShardSpec, StageSpec
from protocols.types import MINUTE, SECOND
from sim import Simulation
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, submit
from tests.scheduler.standing import standing_worlds
from tests.scheduler.zones import zone_worlds

KEY = "limits.scratch_mb"
NEW = Limits(scratch_mb=100)
LACKS = f"its release of meshd lacks {KEY}"

KNOWN_FIELDS = {
    "": 39,
    "limits.": 8,
    "placement.": 6,
    "placement.region.": 8,
    "placement.region.area.": 3,
    "shards.": 10,
    "files.": 3,
    "outputs_of.": 5,
    "resident.": 5,
}
"""The number of fields that the previous release knows in each record. New ones are appended."""


def unguarded_keys(kind: inspect.Type, prefix: str = ""):
    """Yield each key that the previous release lacks, and that no feature or UNSET keeps away."""
    if isinstance(kind, inspect.StructType) and prefix in KNOWN_FIELDS:
        for index, field in enumerate(kind.fields):
            key = prefix + field.name
            if index < KNOWN_FIELDS[prefix]:
                yield from unguarded_keys(field.type, f"{key}.")
                continue
            default = {each.name: each.default for each in msgspec.structs.fields(kind.cls)}
            has_feature = key in JOB_KEYS and JOB_KEYS[key].feature
            if not has_feature or default[field.name] is not msgspec.UNSET:
                yield key
    for inner in (*getattr(kind, "types", ()), *filter(None, [getattr(kind, "item_type", None)])):
        yield from unguarded_keys(inner, prefix)


def test_every_new_key_names_a_feature(monkeypatch):
    assert [*unguarded_keys(inspect.type_info(JobSpec))] == []
    assert {*StageSpec.__struct_fields__} <= {*JobSpec.__struct_fields__}
    monkeypatch.setitem(KNOWN_FIELDS, "limits.", 7)
    assert [*unguarded_keys(inspect.type_info(JobSpec))] == ["limits.reserved_mb"]


@pytest.fixture
def new_key(monkeypatch):
    monkeypatch.setitem(JOB_KEYS, KEY, KeyRow({}, V12))


def restart(world, name, *, is_old):
    host = world.host(name)
    features = [each for each in host.config.features if each != V12] + [V12] * (not is_old)
    world.kill(name)
    host.config = dataclasses.replace(host.config, features=tuple(features))
    world.restart(name)
    world.run_for(6 * SECOND)


@pytest.fixture
def world(new_key):
    world = full_mesh("abc")
    restart(world, "b", is_old=True)
    return world


def test_a_key_counts_in_any_stage_and_in_any_shard(new_key, monkeypatch):
    monkeypatch.setitem(JOB_KEYS, "shards.expected_bytes", KeyRow({}, "other"))
    plain = JobSpec("x", "command", (ShardSpec(),))
    assert needed_features(plain) == {}
    assert needed_features(replace(plain, stages=(StageSpec("y", "wasm", limits=NEW),))) == {
        V12: KEY
    }
    shards = (ShardSpec(), ShardSpec(expected_bytes=0))
    assert [*needed_features(replace(plain, shards=shards))] == ["other"]


@pytest.mark.parametrize(("program", "features"), [("python", []), ("uvicorn", [V12])])
def test_an_old_node_gives_requirements_only_to_python(program, features):
    shards = (ShardSpec(command=(program,)),)
    spec = JobSpec("x", "command", shards, resident=ResidentSpec(), environments={"any": ()})
    assert [*needed_features(spec)] == features


@pytest.mark.parametrize(("limits", "nodes"), [(NEW, "ac"), (Limits(), "abc")])
def test_an_old_node_runs_and_guards_only_the_jobs_that_it_can_decode(world, limits, nodes):
    shards = tuple(ShardSpec(command=(f"word{number}",)) for number in range(24))
    spec = replace(spec_of(world, "a", estimate_s=2.0, guardians=3, limits=limits), shards=shards)
    job = submit(world, "a", "job", spec)
    world.run_for(3 * SECOND)
    assert bool(world.node("b").scheduler.replicator.replicas) == ("b" in nodes)
    world.run_for(30 * SECOND)
    assert world.job(job).row.status == "completed"
    assert {world.name_of(each.row.holder) for each in world.job(job).shards} == set(nodes)


def test_an_old_node_is_not_asked_for_its_earlier_outputs(world):
    shards = tuple(ShardSpec(command=(f"word{number}",)) for number in range(12))
    spec = replace(spec_of(world, "a", estimate_s=2.0, guardians=1), shards=shards)
    first = submit(world, "a", "first", spec)
    world.run_for(20 * SECOND)
    second = submit(world, "a", "second", replace(spec, limits=NEW, reuse=first))
    world.run_for(20 * SECOND)
    assert world.job(second).row.status == "completed"
    holders = [
        {world.name_of(s.row.holder) for s in world.job(job).shards} for job in (first, second)
    ]
    assert ["b" in each for each in holders] == [True, False]


def test_a_node_of_unknown_release_gets_no_shard_with_a_new_key(world):
    constraints = PlacementConstraints(world.node("a").cluster)
    assert constraints.permanent_reasons(spec_of(world, "a", limits=NEW), ["unknown"])


@pytest.mark.long
def test_a_standing_job_waits_for_the_upgrade_of_its_member(new_key, monkeypatch):
    monkeypatch.setattr(standing_worlds, "JobSpec", lambda *a, **k: JobSpec(*a, **k, limits=NEW))
    world = standing_worlds.passes()
    restart(world, standing_worlds.SATELLITE, is_old=True)
    world.run_for(11 * MINUTE)
    standing_worlds.start(world)
    world.run_for(MINUTE)
    assert not world.node(standing_worlds.SATELLITE).standing_member._duties
    restart(world, standing_worlds.SATELLITE, is_old=False)
    world.run_for(MINUTE)
    assert world.node(standing_worlds.SATELLITE).standing_member._duties


@pytest.mark.long
def test_an_old_node_hosts_no_child_job_with_a_new_key(new_key):
    world, names = zone_worlds.mesh(zone_worlds.ONE_RING)
    restart(world, names[1], is_old=True)
    coordinator = world.node(names[0]).scheduler.coordinator
    zone_worlds.submit(world, names[0], names[0])
    zone_worlds.run_until(world, lambda: coordinator.store.jobs)
    job, *_ = coordinator.store.jobs.values()
    assert coordinator._splitter._can_host(job, 1)
    job.row = replace(job.row, spec=replace(job.row.spec, limits=NEW))
    assert [coordinator._splitter._can_host(job, site) for site in (1, 2)] == [False, True]


@pytest.fixture
def mesh(new_key, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "idle.py").write_text("import time\ndef main(client): time.sleep(3_600)")
    cables = [{"between": list(pair)} for pair in ("ab", "ac", "ad", "bc", "bd", "cd")]
    scenario = {"members": list("abcd"), "cables": cables, "duration": "1h"}
    with Simulation(scenario, allow_commands=True) as mesh:
        mesh.run_for(5)
        restart(mesh._run.mesh.world, "b", is_old=True)
        yield mesh


@pytest.mark.long
def test_work_that_needs_an_old_node_is_refused_with_the_key(mesh):
    client = mesh.client("a")
    job = Job(kind="command", command=("true",), limits=NEW)
    for start in (
        lambda: client.submit(replace(job, sink="b")),
        lambda: client.submit(replace(job, placement=replace(job.placement, nodes=("b",)))),
        lambda: client.start_standing("x", job, "*", ["b"]),
        lambda: client.start_resident("x", "idle:main", files="idle.py", on="b", folder_mb=100),
    ):
        with pytest.raises(MeshError, match=f"b.*{LACKS}") as refusal:
            start()
        assert KEY in message_parts(refusal.value)[1::2]


@pytest.mark.long
def test_a_service_with_a_new_key_gets_no_old_guardian(mesh):
    client = mesh.client("a")
    job = Job(kind="command", command=("true",), limits=NEW)
    client.start_service("x", job, guardians=3, every_s=3_600)
    mesh.run_for(10)
    assert sorted(client.service("x")["guardians"]) == ["a", "c", "d"]
    restart(mesh._run.mesh.world, "b", is_old=False)
    restart(mesh._run.mesh.world, "c", is_old=True)
    mesh.run_for(120)
    assert sorted(client.service("x")["guardians"]) == ["a", "b", "d"]


@pytest.mark.long
def test_an_old_node_keeps_the_version_of_a_resident_program_that_it_can_decode(mesh):
    client = mesh.client("a")
    program = {"program": "idle:main", "files": "idle.py", "healthy_after_s": 0}
    client.start_resident("x", **program, on=["b", "c"])
    mesh.run_for(10)
    warnings = []
    client.update_resident("x", **program, folder_mb=100, warn=warnings.append)
    mesh.run_for(30)
    assert any(LACKS in each for each in warnings)
    nodes = {each["node_name"]: each for each in client.resident("x")["nodes"]}
    assert [nodes[name]["version"] for name in "bc"] == [1, 2]
    assert nodes["b"]["state"] == "kind-not-allowed"
