"""Tests that a script may look at its run at any time, and that looking changes nothing."""

from pathlib import Path

import pytest

from sim.experiment import DriverName
from tests.sim.script_bodies import DRIVERS, run
from tests.sim.script_files import PAIR, outcome_of, write_script

pytestmark = pytest.mark.long

LINE = {
    "members": ["a", "b", "c"],
    "contacts": [],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "8s",
}
"""Three nodes in a line, whose cables have a delay of 5 ms."""

WATCHED = """
    await mesh.run_for(3)
    {job}
    for step in range(40):
        if step % 8 == 0:
            sent = await mesh.send("a", "c")
        if step == 33:
            await mesh.kill("a")
        {look}
        await mesh.run_for(0.003)
"""
"""A script that can look every 3 ms, also when a killed node's last packet is on the cable."""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("driver", "mode"),
    [
        *(("heap", mode) for mode in ("paths", "packets", "flows", "full")),
        pytest.param("full", "full", marks=pytest.mark.long),
    ],
)
def test_looking_does_not_change_a_run(tmp_path: Path, driver: DriverName, mode: str):
    has_job = mode in ("flows", "full")
    job = "job = await mesh.submit('b', 'c', shards=3, input_bytes=900_000)" if has_job else ""
    look = "await mesh.packet(sent)" + ("; await mesh.job(job)" if has_job else "")
    blind, watched = (
        run(tmp_path, WATCHED.format(job=job, look=each), driver, **LINE, mode=mode)
        for each in ("", look)
    )
    assert watched == blind
    assert [(bool(each.arrived_at), each.lost) for each in blind.packets[:4]] == [(True, "")] * 4


@pytest.mark.extended
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_packet_just_sent_is_neither_lost_nor_a_violation(tmp_path: Path, driver: DriverName):
    body = """
        await mesh.run_for(3)
        mesh.claim((await mesh.packet(await mesh.send("a", "c"))).lost == "", "it is not lost")
        await mesh.run_until(9)
        await mesh.send("a", "c")
    """
    first, last = run(tmp_path, body, driver, **LINE).packets
    assert first.arrived_at is not None
    assert last.lost == ""


@pytest.mark.parametrize("driver", DRIVERS[:2])
def test_packets_that_their_source_never_took_are_counted(tmp_path: Path, driver: DriverName):
    body = """
        from sim.scenario.actions import Pause
        await mesh.run_for(3)
        await mesh.do(Pause(nodes="a"))
        await mesh.run_for(1)
        await mesh.send("a", "b")
        await mesh.send("c", "b")
        await mesh.kill("c")
    """
    outcome = run(tmp_path, body, driver, **LINE)
    paused, killed = outcome.packets
    assert (paused.arrived_at, paused.lost) == (None, "")
    assert killed.lost in ("source-down", "node-killed")


@pytest.mark.parametrize("is_lying", [False, True])
def test_a_script_can_tell_a_right_result_of_a_shard_from_a_wrong_one(
    tmp_path: Path, is_lying: bool
) -> None:
    body = f"""
    await mesh.run_for(2)
    await mesh.do("{"falsify" if is_lying else "behave"}", nodes="b")
    await mesh.submit("a", "a", shards=1, estimate_s=1, on="b")
    mesh.measure("right", mesh.is_right(await mesh.next_arrival()))
    """
    assert outcome_of(write_script(tmp_path, body)).measured["right"] == (not is_lying)


def test_a_script_sees_the_predicted_and_the_actual_contacts_so_far(tmp_path: Path) -> None:
    contacts = [{"between": ["a", "b"], "from": f"{at}s", "to": f"{at + 3}s"} for at in (1, 7)]
    scenario = {**PAIR, "cables": [], "contacts": contacts, "truth": {"late_start": "1s"}}
    body = """
    await mesh.run_for(5)
    (pair,) = mesh.contacts
    (predicted,), (actual,) = pair.predicted, pair.actual
    mesh.measure("late_ns", actual[0] - predicted[0])
    """
    assert outcome_of(write_script(tmp_path, body, scenario=scenario)).measured["late_ns"] == 1e9
