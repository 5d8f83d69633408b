"""A few days of the experiment `unattended-year`, whose 400 days only `make long` runs."""

from dataclasses import replace

import pytest
from msgspec import structs

from sim.experiment import open_scenario, run_experiment

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_each_picture_of_a_short_mission_has_one_right_result() -> None:
    document = open_scenario("unattended-year")
    scenario = structs.replace(
        document.scenario,
        duration="7d",
        timeline=document.scenario.timeline[:1],
        parameters={"busy_strip": 2, "other_strip": 1},
        expect={},
    )
    outcome = run_experiment(replace(document, scenario=scenario), "heap", seed=1)
    assert outcome.broken == ()
    assert outcome.measured["pictures.taken"] == 200
    assert outcome.measured["pictures.repeated"] == 0
    assert outcome.measured["pictures.of_new_program"] > 0
