"""What happens in the first minutes of a run does not depend on the scenario's `duration`."""

from typing import Any

import pytest

from sim import Simulation

pytestmark = pytest.mark.long


def job_after(seconds: float, duration: str, **scenario: Any) -> tuple[str, list[str]]:
    """Return the status of a scenario's only job after some time, and the codes of its steps."""
    with Simulation({"duration": duration, **scenario}) as mesh:
        mesh.run_for(seconds)
        job = mesh.job("job-1")
        return job.status, [step.code for step in job.steps if step.code]


@pytest.mark.parametrize("duration", ["8m", "1h"])
def test_an_eclipse_at_the_end_of_the_forecast_is_not_endless(duration: str) -> None:
    craft = {"array_w": 900, "bus_w": 200, "work_w": 600, "battery_wh": 1000}
    craft |= {"radiator_m2": 2, "heat_capacity_j_k": 20_000}
    job = {"from": "Singapore", "to": "Singapore", "at": 50, "shards": 1, "guardians": 1}
    assert job_after(
        100,
        duration,
        constellation="D:8000:0:4/1/0",
        stations=["Singapore"],
        node={"craft": craft},
        jobs=[job | {"on": "s-1-4", "estimate_s": 20, "deadline_s": 120}],
    ) == ("completed", [])


@pytest.mark.parametrize(
    ("link", "deadline_s"), [({}, 7_200), ({"isl": "none"}, 86_400)], ids=["lasers", "no lasers"]
)
def test_a_job_is_planned_for_a_pass_after_the_end(link: dict[str, str], deadline_s: int) -> None:
    job = {"from": "Sydney", "to": "Sydney", "at": 5, "shards": 1, "deadline_s": deadline_s}
    scenario = {"constellation": "D:550:53:6/2/1", "stations": ["Sydney"], "link": link}
    if not link:
        scenario |= {"constellation": "D:550:0:1/1/0", "stations": ["Sydney=0,0"]}
    short, long = (job_after(20, each, jobs=[job], **scenario) for each in ("30s", "25h"))
    assert short == long == ("running", [])
