"""Tests of announced outages in a simulated ring of four nodes, beside unannounced ones."""

from itertools import pairwise
from typing import Any

import pytest

from sim.scenario.errors import ScenarioError
from tests.bench.outages import measure

pytestmark = pytest.mark.long

RING = list(pairwise("abcda"))
"""The links of the mesh. The path from a to c through b is the shorter one on cables."""


def _mesh(links: str, warning: str, **more: Any) -> dict[str, Any]:
    rows: list[dict[str, Any]] = [{"between": list(ends)} for ends in RING]
    if links == "contacts":
        rows = [row | {"from": "0s", "to": "1h"} for row in rows]
    else:
        rows = [row | {"light": "2ms" if "b" in row["between"] else "5ms"} for row in rows]
    outage = {"do": "outage", "nodes": "b", "at": "30s", "for": "20s", "warning": warning}
    timeline = [outage, *more.pop("timeline", [])]
    return {"members": list("abcd"), links: rows, "duration": "90s", "timeline": timeline} | more


@pytest.mark.parametrize("links", ["contacts", "cables"])
def test_no_packet_is_lost_and_nobody_is_suspected(links: str) -> None:
    flow = {"count": 130, "rate_hz": 4.0, "at": "25s", "lifetime": "500ms"}
    packets = [flow | {"pairs": [["a", "c"], ["c", "a"]]}]
    after = [{"do": "ping", "from": "a", "to": "b", "at": "60s"}]
    harm, _ = measure(_mesh(links, "20s", packets=packets, timeline=after))
    assert (harm.packets_lost, harm.suspicions) == (0, 0)


def test_unannounced_outage_loses_packets_and_raises_suspicion() -> None:
    flow = {"count": 20, "rate_hz": 4.0, "at": "29s", "lifetime": "500ms", "pairs": [["a", "c"]]}
    harm, _ = measure(_mesh("cables", "", packets=[flow]))
    assert harm.packets_lost and harm.suspicions


@pytest.mark.parametrize("links", ["contacts", "cables"])
def test_node_that_does_not_return_is_declared_dead_afterwards(links: str) -> None:
    _, outcome = measure(_mesh(links, "20s", timeline=[{"do": "kill", "nodes": "b", "at": "35s"}]))
    assert outcome.counters["note.node-gone"] == 3


def test_no_shard_that_is_placed_after_the_warning_runs_twice() -> None:
    job = {"from": "a", "to": "a", "shards": 24, "estimate_s": 6.0, "at": "11s"}
    harm, outcome = measure(_mesh("contacts", "20s", jobs=[job]))
    assert harm[2:5] == (0, 0, 0)
    assert any(step.what == "finished" and step.node == "b" for step in outcome.jobs[0].steps)


def test_running_shard_moves_before_the_outage_and_resumes_from_its_checkpoint() -> None:
    job = {"from": "a", "to": "a", "shards": 4, "estimate_s": 40.0, "checkpoint_s": 2.0, "at": "5s"}
    harm, outcome = measure(_mesh("contacts", "20s", jobs=[job]))
    (moved,) = [step for step in outcome.jobs[0].steps if step.what == "replaced"]
    assert (harm.shards_repeated, harm.leases_expired) == (1, 0)
    assert (moved.node, moved.code) == ("b", "outage")
    assert 20e9 < moved.at - outcome.start < 30e9
    assert outcome.jobs[0].ended_at - outcome.start < 75e9  # from the start it would take 85 s


def test_schedule_survives_the_restart_of_every_node() -> None:
    kill = {"do": "kill", "nodes": "*", "at": "12s", "for": "1s"}
    job = {"from": "a", "to": "a", "shards": 4, "estimate_s": 15.0, "at": "25s"}
    harm, _ = measure(_mesh("contacts", "20s", jobs=[job], timeline=[kill]))
    assert harm[2:] == (0, 0, 0, 0)


def test_warning_before_the_start_is_refused() -> None:
    with pytest.raises(ScenarioError, match="before the start"):
        measure(_mesh("contacts", "1m"))


def test_whole_daemons_announce_an_outage_too() -> None:
    flow = {"count": 20, "rate_hz": 4.0, "at": "29s", "lifetime": "500ms", "pairs": [["a", "c"]]}
    harm, _ = measure(_mesh("cables", "20s", packets=[flow], duration="36s"), "full")
    assert harm.packets_lost == 0
