"""Tests the calls with which a script sends, publishes and reacts, under each of the drivers."""

from pathlib import Path

import pytest

from protocols.types import SECOND
from sim.experiment import DriverName
from sim.scenario.errors import ScenarioError
from tests.sim.script_bodies import DRIVERS, run


def test_a_packet_waits_for_a_contact_only_within_its_lifetime(tmp_path: Path):
    body = """
        await mesh.run_for(1)
        for lifetime in (5, "1h"):
            await mesh.send("a", "b", lifetime=lifetime)
            await mesh.ping("a", "b", lifetime=lifetime)
    """
    codes = [packet.lost or bool(packet.arrived_at) for packet in run(tmp_path, body).packets]
    assert codes == ["expires-before-arrival"] * 2 + [True] * 2


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_script_answers_a_letter_when_it_arrives(tmp_path: Path, driver: DriverName):
    body = """
        await mesh.run_for(1)
        letter = await mesh.post("a", "b")
        mesh.claim(await mesh.next_arrival("4s") is None and mesh.now_s >= 5, "time passes")
        mesh.claim((await mesh.letter(letter)).state == "sending", "the letter waits")
        first = await mesh.next_arrival()
        mesh.claim((first.kind, first.name, first.destination) == ("letter", letter, "b"), "first")
        mesh.claim((await mesh.letter(letter)).arrived_at == first.at, "its outcome has the time")
        packet = await mesh.send(first.destination, first.source)
        second = await mesh.next_arrival()
        mesh.claim((second.kind, second.name, second.source) == ("packet", packet, "b"), "second")
        mesh.claim(await mesh.next_arrival() is None, "each arrival is returned once")
    """
    outcome = run(tmp_path, body, driver)
    (letter,) = outcome.letters
    (answer,) = outcome.packets
    assert letter.state == "ok" and letter.arrived_at >= outcome.start + 10 * SECOND
    assert driver == "real" or answer.sent_at == letter.arrived_at


@pytest.mark.long
def test_waiting_for_arrivals_does_not_change_a_run(tmp_path: Path):
    keys = {
        "mode": "full",
        "packets": [{"count": 9, "rate_hz": 1.0, "pairs": [["a", "b"]], "at": "8s"}],
        "jobs": [{"from": "a", "to": "b", "shards": 2, "estimate_s": 1.0, "at": "12s"}],
    }
    body = """
        await mesh.run_until(11)
        seen = []
        while arrival := await mesh.next_arrival():
            seen.append(arrival)
        mesh.claim(seen == sorted(seen, key=lambda each: each.at), "they come in order")
        results = sorted((each.shard, each.destination) for each in seen if each.kind == "result")
        mesh.claim(results == [(0, "b"), (1, "b")] and len(seen) == 11, "none is missed")
    """
    assert run(tmp_path, body, **keys).trace_hash == run(tmp_path, "pass", **keys).trace_hash


def test_only_the_newest_arrivals_wait_for_a_script(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("sim.outcomes.recorder.ARRIVALS_MAX", 2)
    body = """
        await mesh.run_until(12)
        packets = [await mesh.send("a", "b") for _ in range(3)]
        await mesh.run_for(1)
        mesh.claim((await mesh.next_arrival()).name == packets[1], "the oldest is dropped")
    """
    run(tmp_path, body)


@pytest.mark.long
@pytest.mark.parametrize(
    ("body", "says"),
    [
        ('await mesh.send("a", "b", lifetime="soon")', "not a duration"),
        ('await mesh.send("a", "b", lifetime=-1)', "cannot be negative"),
        ('await mesh.post("a", "b", 10**9)', "cannot post: .*size_bytes"),
        ('await mesh.letter("x")', "no letter has the id 'x'"),
        ('await mesh.publish("a", "../x")', "cannot publish '../x'"),
        ('await mesh.standing("a", "*", "b", estimate=1)', "no 'estimate'.*estimate_s"),
        ('for at in "ab": await mesh.standing(at, "*", "b")', "two standing jobs"),
        ("(await mesh.next_arrival()).sorce", "an arrival has no 'sorce'.*source"),
    ],
)
def test_a_bad_call_is_refused_with_its_line(tmp_path: Path, body: str, says: str):
    with pytest.raises(ScenarioError, match=f"script.py:4: .*{says}"):
        run(tmp_path, body)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_standing_job_sends_the_urgent_result_first(tmp_path: Path, driver: DriverName):
    contacts = [{"between": ["a", "b"], "to": "6s"}, {"between": ["a", "b"], "from": "16s"}]
    body = """
        await mesh.run_for(1)
        await mesh.standing("a", "images/*", "b", name="f", estimate_s=0.5, urgent_bytes=20_000)
        await mesh.run_until(7)
        for name in ("images/1", "notes", "images/2", "images/3"):
            mesh.claim(await mesh.publish("b", name, urgent=name == "images/3"), "it is published")
        first = await mesh.next_arrival()
        mesh.claim(mesh.now_s >= 16, "it waits for the contact")
        seen = (first.kind, first.name, first.source, first.destination, first.file)
        mesh.claim(seen == ("result", "f", "b", "a", "images/3"), str(seen))
    """
    results = run(tmp_path, body, driver, contacts=contacts).results
    assert sorted((each.file, each.urgent) for each in results) == [
        ("images/1", False),
        ("images/2", False),
        ("images/3", True),
    ]


@pytest.mark.long
def test_a_timeline_publishes_unless_the_node_is_down_or_full(tmp_path: Path):
    timeline = [
        {"do": "standing", "from": "a", "on": "b", "output_bytes": 30_000},
        {"do": "publish", "at": "2s", "from": "b", "name": "kept"},
        {"do": "fill-disk", "at": "20s", "nodes": "b"},
        {"do": "kill", "at": "20s", "nodes": "a"},
    ]
    body = """
        await mesh.run_until(21)
        mesh.claim(not await mesh.publish("b", "x") and not await mesh.publish("a", "x"), "refused")
    """
    assert [each.file for each in run(tmp_path, body, timeline=timeline).results] == ["kept"]
