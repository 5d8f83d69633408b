"""Jobs that reuse the shards of an earlier job, under the simulator."""

import pytest
from msgspec.structs import replace

from meshd.core import FileRemoved, JobForgotten, JobRetried
from meshd.scheduler.jobs.coordinator import reuse
from meshd.scheduler.jobs.coordinator.reuse_forecast import reasons_to_run
from meshd.scheduler.jobs.holder.admission import ShardAdmission
from meshd.scheduler.jobs.states import JobRow, JobStatus
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec, StageSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.engine.modelled_shards import ModelledWorkers, expected_outputs
from sim.scenario.actions import Submit
from sim.scenario.lineage import Lineage
from sim.world import submit_job
from tests.network.files.file_worlds import own
from tests.sim import lattice_worlds
from tests.sim.sample_worlds import cabled
from tests.stored_scenarios import violation_in

pytestmark = pytest.mark.long

ALL = list(range(7))
"""The shards of a pipeline over three files: two stages of three, and one that gathers."""


class Pipelines:
    """The coordinator a and the workers b and c, with a record of the shards that really ran."""

    def __init__(self) -> None:
        self.world = cabled("ab", "ac", "bc")
        for host in self.world.hosts.values():
            host.blobs.keeps_released = True
        self.world.run_for(3 * SECOND)
        self.started: list[int] = []
        self.last = JobId("")

    def spec(self, files: str = "xyz", middle: str = "v1", on: str = "bc", **keys) -> JobSpec:
        width = len(files)
        shards = [ShardSpec(self.world.store("a", name.encode())) for name in files]
        shards += [ShardSpec(None, (middle, name), 1, (i,)) for i, name in enumerate(files)]
        shards.append(ShardSpec(None, ("sum",), 2, tuple(range(width, 2 * width))))
        stages = tuple(StageSpec(name, "onnx", estimate_s=0.2) for name in ("middle", "sum"))
        nodes = PlacementSpec(nodes=tuple(self.world.host(name).id for name in on))
        spec = JobSpec("p", "onnx", tuple(shards), estimate_s=0.2, stages=stages, placement=nodes)
        return replace(spec, **({"reuse": self.last} if self.last else {}), **keys)

    def run(self, spec: JobSpec, user: str = "", status=JobStatus.COMPLETED) -> list[int]:
        """Run a job to its end, check its results, and return the rows that workers started."""
        self.started.clear()
        self.last = self.world.submit("a", spec, user=user)
        return self.finish(self.last, status)

    def finish(self, job: JobId, status=JobStatus.COMPLETED) -> list[int]:
        world = self.world
        for _ in range(120):
            world.run_for(SECOND)
            if (view := world.job(job)).row.status is not JobStatus.RUNNING:
                break
        world.run_for(SECOND)
        assert view.row.status is status
        if status is JobStatus.COMPLETED:
            right = expected_outputs(view.row.spec, self.last)
            results = world.node(world.name_of(view.sink)).scheduler.sink.results_of(self.last)
            outputs = {shard: row.output for shard, row in results.items()}
            assert outputs == {shard: right[shard] for shard in view.result_shards}
        return sorted(self.started)

    def evict(self, *shards: int) -> None:
        """Damage the stored outputs of some shards of the last job on every node."""
        outputs = expected_outputs(replace(self.world.job(self.last).row.spec, publish=""))
        for host in self.world.hosts.values():
            for shard in shards:
                if host.blobs.size(outputs[shard]):
                    host.blobs.flip(outputs[shard], 1)


@pytest.fixture
def mesh(monkeypatch) -> Pipelines:
    original = ModelledWorkers.run

    def run(self, shard):
        pipelines.started.append(int(shard.run.split("/")[1]))
        original(self, shard)

    monkeypatch.setattr(ModelledWorkers, "run", run)
    pipelines = Pipelines()
    return pipelines


def test_only_the_shards_whose_program_or_inputs_have_changed_run(mesh):
    assert mesh.run(mesh.spec()) == ALL
    assert mesh.run(mesh.spec()) == []
    assert all(row.reused and not row.receipt for row in mesh.world.job(mesh.last).rows)
    assert mesh.run(mesh.spec("xYz")) == [1, 4, 6]
    assert mesh.run(mesh.spec("wxYz")) == [0, 4, 8]
    assert mesh.run(mesh.spec("wxYz", "v2")) == [4, 5, 6, 7, 8]


def test_a_shard_that_gives_the_same_output_again_spares_the_later_stages(mesh):
    mesh.run(mesh.spec())
    assert mesh.run(mesh.spec(env={"UNUSED": "1"})) == [0, 1, 2]


def test_a_lost_output_is_made_again_only_for_a_shard_that_must_run(mesh):
    mesh.run(mesh.spec())
    mesh.evict(0, 2, 3)
    assert mesh.run(mesh.spec()) == []
    assert mesh.run(mesh.spec("xYz")) == [0, 1, 3, 4, 6]


def test_a_corrected_job_reuses_what_a_failed_one_has_finished_even_after_restarts(mesh):
    spec = mesh.spec(retries=0)
    failing = (spec.stages[0], replace(spec.stages[1], limits=Limits(wall_s=0.1)))
    mesh.run(replace(spec, stages=failing), status=JobStatus.FAILED)
    for name in "abc":
        mesh.world.kill(name)
        mesh.world.restart(name)
    mesh.world.run_for(10 * SECOND)
    assert mesh.run(mesh.spec()) == [6]


def test_a_job_that_did_not_complete_passes_on_the_job_that_it_reused(mesh):
    mesh.run(mesh.spec())
    mesh.run(mesh.spec("XYZ", retries=0, limits=Limits(wall_s=0.1)), status=JobStatus.FAILED)
    assert mesh.run(mesh.spec("Xyz")) == [0, 3, 6]


def test_a_retry_with_keep_going_repeats_no_finished_stage(mesh):
    spec = mesh.spec(retries=0, keep_going=True)
    failing = (spec.stages[0], replace(spec.stages[1], limits=Limits(wall_s=0.1)))
    mesh.run(replace(spec, stages=failing), status=JobStatus.FAILED)
    mesh.started.clear()
    mesh.spec()  # This stores the inputs again.
    mesh.world.inject(mesh.world.host("a"), JobRetried(mesh.last))
    assert mesh.finish(JobId(f"{mesh.last}~2"), JobStatus.FAILED) == [6]


def test_the_shards_of_a_pipeline_that_was_placed_as_a_gang_are_reused(mesh):
    mesh.run(mesh.spec("x"))
    assert mesh.run(mesh.spec("x")) == []


def test_published_outputs_belong_to_the_new_job_and_are_made_again_if_lost(mesh):
    world = mesh.world
    mesh.run(mesh.spec(on="b", publish="old"))
    first = mesh.last
    (old,) = own(world, "b").values()
    assert mesh.run(mesh.spec(on="b", publish="new", publish_copies=2)) == []
    world.inject(world.host("a"), JobForgotten(first, everywhere=True))
    world.inject(world.host("b"), FileRemoved(old.name))
    world.run_for(SECOND)
    for name in "bc":
        files = [(file.name, file.cid) for file in own(world, name).values()]
        assert files == [(f"new/{mesh.last}/shard-0006.npz", old.cid)]
        assert world.host(name).blobs.is_pinned(old.cid)
    assert mesh.run(mesh.spec(on="b", publish="new")) == []
    mesh.evict(6)
    assert mesh.run(mesh.spec(on="b", publish="new")) == [6]


def test_verification_reuses_only_verified_results(mesh):
    mesh.run(mesh.spec())
    assert mesh.run(mesh.spec(verify="dup")) == list(range(14))
    assert mesh.run(mesh.spec("xYz", verify="dup")) == [1, 4, 6, 8, 11, 13]
    mesh.evict(3)
    assert mesh.run(mesh.spec("xYZ", verify="dup")) == [2, 3, 5, 6, 9, 10, 12, 13]
    assert mesh.run(mesh.spec("xYZ")) == []


def test_one_user_does_not_get_the_results_of_another(mesh, monkeypatch):
    # A node refuses such a request. This checks the second defence, in its coordinator.
    monkeypatch.setattr(
        "meshd.node.requests.job_admission.resolve_reuse", lambda _, spec, job: spec
    )
    mesh.run(mesh.spec(), user="ann")
    assert mesh.run(mesh.spec(), user="bob") == ALL


def test_results_come_from_a_remote_sink_in_batches_although_their_maker_is_lost(mesh, monkeypatch):
    monkeypatch.setattr(reuse, "RECALLS_MAX", 2)
    shards = tuple(ShardSpec(command=(str(i),)) for i in range(7))
    keys = {"shards": shards, "stages": (), "sink": mesh.world.host("c").id}
    mesh.run(mesh.spec(on="b", **keys))
    mesh.world.destroy("b")
    assert mesh.run(mesh.spec(on="b", **keys)) == []


def test_a_node_recalls_nothing_for_a_coordinator_that_it_does_not_serve(mesh, monkeypatch):
    mesh.run(mesh.spec("x", publish="p"))
    maker = mesh.world.job(mesh.last).rows[2].holder
    for name in ("policy_refusal", "child_refusal"):
        refusal = lambda self, *_: "remote-not-allowed" if self._me == maker else ""  # noqa: E731
        monkeypatch.setattr(ShardAdmission, name, refusal)
    assert 2 in mesh.run(mesh.spec("x", publish="p"))


@pytest.mark.parametrize("victim", "ab")
def test_a_job_with_reuse_survives_a_restart_while_it_holds_recalled_outputs(mesh, victim):
    world = mesh.world
    mesh.run(mesh.spec())
    mesh.last = world.submit("a", mesh.spec(middle="v2"))
    world.run_while(lambda: len(mesh.started) == len(ALL), world.now + MINUTE)
    world.kill(victim)
    world.restart(victim)
    started = mesh.finish(mesh.last)
    assert [started.count(shard) for shard in range(3)] == [1, 1, 1]


def test_the_forecast_names_the_shards_that_would_run_and_why(mesh):
    mesh.run(mesh.spec())
    spec = mesh.spec()
    spec = replace(spec, shards=(ShardSpec(cid_of(b"other")), *spec.shards[1:]))
    row = JobRow(spec, 0, home=mesh.world.host("a").id)
    lost = [expected_outputs(spec)[shard] for shard in (1, 5)]
    find = mesh.world.node("a").scheduler.find
    assert reasons_to_run(row, find, lambda run: "lost" * (run.output in lost)) == {
        0: "changed: input",
        3: "it runs if the output of shard 0 changes",
        5: "lost",
        6: "it runs if the output of shard 3 changes",
    }


def test_a_wrong_result_is_inherited_only_without_verification():
    assert violation_in("falsified-result-reused") == ""


@pytest.mark.extended
def test_forgotten_makers_in_a_lattice_are_looked_up_and_only_a_dead_ones_shard_runs(monkeypatch):
    monkeypatch.setattr(reuse, "LOOKUPS_AT_ONCE", 1)
    code = "S:1200:53:24/1/0"
    names = lattice_worlds.lattice_and_plan(code)[1].names[:24]
    world = lattice_worlds.mesh(names, code, keeps_released_blobs=True)
    near, alive, dead = (names[site] for site in (0, 10, 11))
    submit = Submit(
        source=near, sink=near, shards=4, on=[alive, dead], estimate_s=20, publish="p", guardians=1
    )
    first = submit_job(world, submit)
    world.run_for(17 * MINUTE)
    makers = [row.holder for row in world.job(first).rows]
    assert set(map(world.name_of, makers)) == {alive, dead}
    assert not any(maker in world.node(near).cluster.directory.members for maker in makers)
    world.kill(dead)
    second = submit_job(world, submit, lineage=Lineage(0, earlier=first))
    world.run_for(90 * SECOND)
    view = world.job(second)
    assert view.row.status is JobStatus.COMPLETED
    expected = [world.name_of(maker) == alive for maker in makers]
    assert [bool(row.reused) for row in view.rows] == expected
