"""A warning from a job's run reaches the user, whichever node has coordinated that run."""

import pytest
from msgspec.structs import replace

from meshd.scheduler.jobs.coordinator.leases import Leases
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.replicated_rows import warning_row
from meshd.scheduler.jobs.states import FILES_UNPASSED
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import SECOND
from sim.engine.modelled_shards import task_command
from tests.scheduler.zones.zone_worlds import run_until, status
from tests.sim.sample_worlds import cabled

SHARDS = (
    ShardSpec(command=task_command(10, 0)),
    ShardSpec(command=task_command(10, 1), stage=1, takes=(0,)),
    ShardSpec(command=task_command(10, 2), stage=2, takes=(1,)),
)
MODULE = b"module"
STAGES = tuple(
    StageSpec(name, "wasm", model=cid_of(MODULE), estimate_s=5.0) for name in ("second", "third")
)
PIPELINE = JobSpec("job", "wasm", SHARDS, model=cid_of(MODULE), stages=STAGES)


@pytest.fixture(autouse=True)
def nodes_run_wasm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.sim.sample_worlds.WORKER", WorkPolicy(1, kinds=("wasm",)))


@pytest.fixture(autouse=True)
def shard_1_gets_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    """Store the warning that a leader of 0.10.0 gives if a shard has lacked its files."""
    compare = Leases._compare
    once = iter([True])

    def warn_and_compare(self, job, number, now):
        effects = []
        if number == 1 and next(once, False):
            job.warn(FILES_UNPASSED, "shard 1 ran without the files of earlier stages")
            effects.append(self._store.keep_job(job))
            replicator = self.setbacks._replicator
            if replicator.is_replicated(job.name):
                effects += replicator.propose(job.name, warning_row(job.row), now)
        return [*effects, *compare(self, job, number, now)]

    monkeypatch.setattr(Leases, "_compare", warn_and_compare)


def test_a_warning_survives_a_takeover_before_the_first_result() -> None:
    world = cabled("ab", "ac", "bc")
    world.run_for(5 * SECOND)
    world.store("a", MODULE)
    job = world.submit("a", replace(PIPELINE, sink=world.host("b").id))
    run_until(world, lambda: world.job(job) and world.job(job).row.run_warnings)
    world.run_for(SECOND)
    assert status(world, job) == "running"
    world.destroy("a")
    run_until(world, lambda: status(world, job) == "completed")
    assert "shard 1 ran without" in world.job(job).row.run_warnings[FILES_UNPASSED]
