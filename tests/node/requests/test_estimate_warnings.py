"""Work that is expected to outlast its time limit gets a warning."""

import pytest

from meshd.client import Job
from meshd.node.requests.job_sizes import estimate_warnings
from protocols.jobspec import JobSpec, Limits, ShardSpec, StageSpec
from sim import Simulation
from sim.scenario.workflow_job import modelled_limits


@pytest.mark.long
def test_submission_names_the_estimate_and_the_limit(caplog):
    with Simulation({"members": ["a"], "duration": "1m"}, allow_commands=True) as mesh:
        mesh.run_for(1)
        mesh.client("a").submit(Job(command=["true"], estimate_s=600, guardians=1))
    assert "at 600 s, but is killed at its time limit of 60 s; raise limits.wall_s" in caplog.text


def test_longest_shard_of_each_stage_counts():
    shards = (ShardSpec(), ShardSpec(stage=1, weight=1.5), ShardSpec(stage=1, weight=0.5))
    stages = (StageSpec("fit", "command", estimate_s=50),)
    (warning,) = estimate_warnings(JobSpec("job", "command", shards, stages=stages))
    assert warning.startswith("a run of stage 'fit' is estimated at 75 s")


@pytest.mark.parametrize(
    ("weight", "keys"),
    [
        (1, {"estimate_s": 60}),
        (1.667, {"estimate_s": 36}),
        (1, {"limits": Limits(wall_s=0.5)}),
        (1, {"estimate_s": 600, "piped": True}),
        *((1, {"estimate_s": s, "limits": modelled_limits(s)}) for s in (61, 86_401, 2_592_000)),
    ],
)
def test_estimate_that_fits_or_states_no_run_time_gets_no_warning(weight, keys):
    assert not estimate_warnings(JobSpec("job", "command", (ShardSpec(weight=weight),), **keys))
