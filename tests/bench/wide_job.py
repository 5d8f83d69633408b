"""Runs one job on an idle constellation of whole nodes, and prints how long it took as JSON.

The benchmark `wide-releases` runs this file under two releases, so it uses only what both have.
"""

import json
import sys
import time
from typing import NamedTuple

from protocols.types import SECOND
from sim import Simulation

DURATION_S = 300
"""Simulated time within which a job must end."""


class WideJob(NamedTuple):
    """A job, and the idle constellation of satellites with one slot that runs it."""

    constellation: str
    home: str
    shards: int
    estimate_s: float
    input_bytes: int = 100
    link: dict[str, object] | None = None
    """The scenario's table `link`, or None for the constellation's own policy."""


def measure(case: WideJob, seed: int) -> dict[str, float]:
    """Return a job's time, its numbers of satellites and of events, and this process's CPU time."""
    scenario = {
        "constellation": case.constellation,
        "duration": f"{DURATION_S}s",
        "invariants": False,
    }
    with Simulation(
        scenario | ({"link": case.link} if case.link else {}), seed, trace=False
    ) as mesh:
        mesh.run_for(5)
        idle_events = mesh._run.mesh.world.events
        job = mesh.submit(
            case.home,
            case.home,
            shards=case.shards,
            estimate_s=case.estimate_s,
            input_bytes=case.input_bytes,
            model_bytes=100,
            deadline_s=DURATION_S - 10,
        )
        mesh.run_for(1)
        while not (outcome := mesh.job(job)).ended_at:
            mesh.run_for(1)
        events = mesh._run.mesh.world.events - idle_events
    assert outcome.status == "completed", outcome.code
    return {
        "job_s": (outcome.ended_at - outcome.submitted_at) / SECOND,
        "satellites": len({shard.holder for shard in outcome.shards[: case.shards]}),
        "events": events,
        "cpu_s": time.process_time(),
    }


if __name__ == "__main__":
    json.dump(measure(WideJob(*json.loads(sys.argv[1])), int(sys.argv[2])), sys.stdout)
