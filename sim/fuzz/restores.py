"""Adds a declared restore to the scenarios of the seeds from `RESTORES_FIRST_SEED` on."""

from collections import Counter
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Action, Backup, Cancel, RestoreBackup, Retry
from sim.scenario.schema import Scenario

RESTORES_FIRST_SEED = 500_000
"""First seed whose scenario has a declared restore, provided that it is a mesh with a job."""

DECLARED_RESTORE = "declared restore"
"""The name under which this fault is counted."""

LAST_RESTORE_S = 50.0
"""Latest time of the restore, which leaves room for a restart and a retry before the faults end."""


def with_restore(rng: Random, scenario: Scenario, faults: Counter[str]) -> Scenario:
    """Back up a job's origin or sink while the job runs, and restore it later.

    The job may be cancelled and retried in between, and retried afterwards.
    """
    jobs = [job for job in scenario.jobs if parse_duration(job.at) < (LAST_RESTORE_S - 5) * SECOND]
    if not jobs:
        return scenario
    job = rng.choice(jobs)
    nodes = (job.source if rng.random() < 0.8 else job.sink,)
    copied_s = parse_duration(job.at) / SECOND + rng.choice((0.002, 0.1, rng.uniform(0.1, 4)))
    cancelled_s, retried_s, restored_s = sorted(
        rng.uniform(copied_s, LAST_RESTORE_S) for _ in range(3)
    )
    requests: list[Action] = [
        Cancel(job=job.name, at=format_seconds(cancelled_s)),
        Retry(job=job.name, at=format_seconds(retried_s)),
        Retry(job=job.name, at=format_seconds(restored_s + 8)),
    ]
    faults[DECLARED_RESTORE] += 1
    return replace(
        scenario,
        method=f"{scenario.method} {nodes[0]} is restored from a backup.",
        timeline=(
            *scenario.timeline,
            Backup(nodes=nodes, at=format_seconds(copied_s)),
            RestoreBackup(nodes=nodes, at=format_seconds(restored_s)),
            *(request for request in requests if rng.random() < 0.5),
        ),
    )
