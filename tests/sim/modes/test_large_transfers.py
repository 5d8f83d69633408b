"""Tests of transfers that move as flows. Each expected time is a size divided by a rate."""

import json
from pathlib import Path
from typing import Any

import pytest

from sim.scenario.errors import ScenarioError
from sim.simulation import Simulation
from tests.sim.script_bodies import run

GB = 10**9
"""Links carry 8 Gb/s here, so a gigabyte takes a second."""


def cables(*pairs: str, rate_bps: float = 8e9, light: str = "1ms") -> dict[str, Any]:
    links = [{"between": list(pair), "rate_bps": rate_bps, "light": light} for pair in pairs]
    return {"members": sorted(set("".join(pairs))), "cables": links, "duration": "60s"}


def passes(*windows: tuple[str, int, int]) -> dict[str, Any]:
    contacts = [
        {"between": list(pair), "from": f"{begin}s", "to": f"{end}s", "rate_bps": 8e9}
        for pair, begin, end in windows
    ]
    return {
        "members": list("abc"),
        "contacts": contacts,
        "duration": "200s",
        "node": {"roster": "all"},
    }


def arrival_s(scenario: dict[str, Any], to: str, size: int, *faults: Any) -> float | None:
    """Return when a transfer arrives that leaves `a` at 5 s, or None if it never does."""
    with Simulation(scenario | {"timeline": list(faults)}) as mesh:
        mesh.run_until(5)
        return mesh.now_s if mesh.next_arrival(of=mesh.transfer("a", to, size)) else None


def test_the_work_does_not_depend_on_the_size():
    work = []
    for size in (GB, 10**14):
        with Simulation(cables("ab", rate_bps=8.0 * size, light="0s")) as mesh:
            mesh.run_until(5)
            before = mesh.work()
            assert mesh.next_arrival(of=mesh.transfer("a", "b", size))
            assert mesh.now_s == pytest.approx(6, abs=1e-4)
            work.append(mesh.work() - before)
    assert work[0] == work[1] < 100


def test_transfers_share_a_link_fairly_and_other_arrivals_are_kept():
    with Simulation(cables("ab", "bc")) as mesh:
        mesh.run_until(5)
        begin = mesh.now
        long = mesh.transfer("a", "c", 3 * GB)
        short = mesh.transfer("b", "c", GB)
        assert mesh.next_arrival(of=long).at - begin == pytest.approx(4.002e9, abs=1e5)
        kept = mesh.next_arrival()
        assert (kept.transfer, kept.at - begin) == (short, pytest.approx(2.001e9, abs=1e5))
        assert mesh.next_arrival(1) is None


def test_a_transfer_shares_a_link_with_the_input_of_a_job():
    job = {"from": "a", "to": "a", "on": "b", "shards": 1, "input_bytes": GB, "guardians": 1}
    scenario = cables("ab") | {"jobs": [job | {"at": "6s"}]}
    assert arrival_s(scenario, "b", 5 * GB) == pytest.approx(11, abs=0.05)


def test_a_transfer_continues_in_the_next_pass():
    """Each link takes about 0.1 s to come up."""
    scenario = passes(("ab", 10, 20), ("ab", 100, 120))
    assert arrival_s(scenario, "b", 15 * GB) == pytest.approx(105.2, abs=0.1)


def test_a_relay_carries_the_data_and_the_receipt_across_gaps():
    with Simulation(passes(("ab", 10, 20), ("bc", 50, 60), ("ab", 100, 110))) as mesh:
        sent = mesh.transfer("a", "c", 5 * GB)
        assert mesh.next_arrival(of=sent)
        assert mesh.now_s == pytest.approx(55, abs=0.2)
        mesh.run_until(99)
        assert mesh.letter(sent).state == "sending"
        mesh.run_until(101)
        assert mesh.letter(sent).state == "ok"


def test_a_transfer_takes_another_path_after_a_cut():
    cut = {"do": "cut", "between": ["a", "c"], "at": "10s"}
    at = arrival_s(cables("ab", "bc", "ac"), "c", 10 * GB, cut)
    assert at and 15 < at < 25


def test_a_distant_relay_forwards_only_what_has_arrived():
    """Each hop takes 12 s to send 80 MiB, at the window's 16 MiB in a round trip of 2.4 s."""
    scenario = cables("ab", "bc", light="1.2s") | {"duration": "200s"}
    with Simulation(scenario) as mesh:
        mesh.run_until(60)
        assert mesh.next_arrival(of=mesh.transfer("a", "c", 5 * 2**24))
        assert mesh.now_s == pytest.approx(60 + 2 * (12 + 1.2), abs=0.1)


def test_the_source_retransmits_what_a_relay_loses():
    scenario = passes(("ab", 10, 20), ("bc", 50, 60), ("ab", 100, 110), ("bc", 150, 160))
    crash = {"do": "kill", "nodes": "b", "at": "30s", "for": "1s"}
    assert arrival_s(scenario, "c", 5 * GB, crash) == pytest.approx(155, abs=0.2)


@pytest.mark.parametrize(
    ("fault", "earliest_s", "latest_s"),
    [
        ({"do": "disturb", "nodes": "b", "rate": 0.5}, 20, 20.1),
        ({"do": "pause", "nodes": "b", "for": "1s"}, 16, 16.3),
        ({"do": "cut", "between": ["a", "b"], "for": "1s"}, 16, 16.3),
        ({"do": "kill", "nodes": "a", "for": "1s"}, 16, 18),
        ({"do": "kill", "nodes": "b", "for": "1s"}, 25, 27),  # `a` redials after 10 s.
        ({"do": "skew", "nodes": "a", "by": "0.5s"}, 15, 15.1),
    ],
)
def test_a_fault_halfway_delays_only_the_rest(fault: Any, earliest_s: float, latest_s: float):
    at = arrival_s(cables("ab"), "b", 10 * GB, fault | {"at": "10s"})
    assert at and earliest_s <= at <= latest_s


@pytest.mark.parametrize(("node", "expected"), [("a", None), ("b", pytest.approx(31, abs=1))])
def test_a_lost_disk_loses_its_data(node: str, expected: Any):
    wipe = {"do": "wipe", "nodes": node, "at": "10s"}
    restart = {"do": "restart", "nodes": node, "at": "11s"}
    assert arrival_s(cables("ab"), "b", 10 * GB, wipe, restart) == expected


def test_a_transfer_that_fails_never_arrives():
    with Simulation(cables("ab", "bc")) as mesh:
        mesh.run_until(5)
        mesh.kill("c")
        sent = [mesh.transfer(*pair, 3 * GB, lifetime=2) for pair in ("ab", "bc", "cb")]
        assert mesh.next_arrival(10) is None
        assert [mesh.letter(each).state for each in sent] == ["expired", "expired", "source-down"]


@pytest.mark.parametrize("size", [500_000, GB])
def test_a_wait_ends_when_its_own_transfer_fails(size: int):
    with Simulation(cables("ab", "bc")) as mesh:
        mesh.run_until(5)
        mesh.kill("c")
        assert mesh.next_arrival(of=mesh.transfer("c", "b", size)) is None
        assert mesh.now_s == 5
        good = mesh.transfer("a", "b", size)
        early, late = (mesh.transfer("b", "c", size, lifetime=each) for each in (2, 4))
        assert mesh.next_arrival(of=late) is None
        assert mesh.next_arrival(of=early) is None
        assert mesh.next_arrival(of=good).transfer == good
        assert mesh.next_arrival(of=good) is None
        assert mesh.now == mesh.letter(late).settled_at
        assert mesh.next_arrival(of=mesh.transfer("a", "b", size))


def test_only_the_last_letter_of_a_small_transfer_names_it():
    with Simulation(cables("ab")) as mesh:
        sent = mesh.transfer("a", "b", 500_000)
        assert mesh.next_arrival(of=sent).at == mesh.letter(sent).arrived_at
        assert [each.transfer for each in iter(mesh.next_arrival, None)] == ["", ""]
        with pytest.raises(ScenarioError, match="cannot wait for 'transfer-2'"):
            mesh.next_arrival(of="transfer-2")


@pytest.mark.parametrize(
    ("keys", "reason"), [({"mode": "full"}, "need mode"), ({"link": {"loss": 0.1}}, "link.loss")]
)
def test_a_run_without_flows_refuses_a_large_transfer(keys: Any, reason: str):
    with pytest.raises(ScenarioError, match=f"from 1 to 67,108,864, and flows .*{reason}"):
        arrival_s(cables("ab") | keys, "b", 2**26 + 1)


def test_a_run_reports_its_flows_and_the_faults_that_they_simplify(tmp_path: Path):
    body = """
        await mesh.do("disturb", nodes="b", reorder=0.01)
        await mesh.transfer("a", "b", 100_000_000)
    """
    outcome = run(tmp_path, body)
    assert (outcome.mode, outcome.counters["flow_bytes"]) == ("flows", 100_000_000)
    assert any("may be too short" in each for each in outcome.warnings)


def test_a_workflow_of_gigabytes_moves_as_flows_by_default(tmp_path: Path):
    task = {"id": "t", "name": "t", "parents": [], "inputFiles": ["raw"], "outputFiles": []}
    workflow = {
        "specification": {"tasks": [task], "files": [{"id": "raw", "sizeInBytes": 5 * GB}]},
        "execution": {"tasks": [{"id": "t", "runtimeInSeconds": 1}]},
    }
    (tmp_path / "w.json").write_text(json.dumps({"workflow": workflow}), encoding="utf-8")
    body = 'await mesh.run_until(5)\nawait mesh.submit("a", "a", workflow="w.json", on="b")'
    outcome = run(tmp_path, body, contacts=[], **cables("ab"))
    assert (outcome.mode, outcome.jobs[0].status) == ("flows", "completed")
    assert outcome.counters["flow_bytes"] > 4.9 * GB
    assert outcome.counters["events"] < 2_000


@pytest.mark.parametrize("end", [None, [], ""])
def test_a_large_transfer_needs_the_names_of_its_ends(end: Any):
    with pytest.raises(ScenarioError, match="two names of nodes"):
        arrival_s(cables("ab"), end, GB)
