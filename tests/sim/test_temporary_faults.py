"""Temporary faults delay a job, and cost it neither a retry nor a second run."""

from __future__ import annotations

import pytest

from sim import Simulation

LINE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "1h",
    "sample_every": "1h",
}


@pytest.mark.long
def test_a_job_outlasts_a_reboot_of_the_relay_to_its_input():
    with Simulation(LINE) as mesh:
        mesh.run_until(5)
        mesh.do("publish", source="c", name="raw/1")
        mesh.run_until(10)
        mesh.do("kill", nodes="b", lasting=240)
        mesh.run_until(30)
        name = mesh.submit("a", "a", published="raw/*", on="a", estimate_s=1, deadline_s=86400)
        mesh.run_until(330)
        assert mesh.job(name).status == "completed"
