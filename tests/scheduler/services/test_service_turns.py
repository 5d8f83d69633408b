"""Tests that a run's count of service turns survives the loss of nodes."""

import pytest

from tests.sim.script_bodies import run

pytestmark = pytest.mark.long

PAIR = {"members": ["a", "b"], "contacts": [], "cables": [{"between": ["a", "b"]}]}
SERVE = {"do": "serve", "at": "1s", "from": "a", "turns": 3, "every": "200ms", "estimate_s": 0.1}


@pytest.mark.parametrize("driver", ["heap", pytest.param("full", marks=pytest.mark.extended)])
@pytest.mark.parametrize(
    ("later", "turns"),
    [({"do": "kill", "nodes": "a"}, 3), ({"do": "kill", "nodes": "a", "for": "1s"}, 3), (SERVE, 6)],
    ids=["killed", "restarted", "name reused"],
)
def test_each_turn_counts_once(tmp_path, driver, later, turns):
    timeline = [SERVE, later | {"at": "3s"}]
    outcome = run(tmp_path, "pass", driver=driver, duration="5s", timeline=timeline, **PAIR)
    assert outcome.counters["service_turns"] == turns


@pytest.mark.parametrize("healthy", ["b", "c"])
@pytest.mark.parametrize("fails_at_first", [False, True])
def test_a_service_without_a_region_leaves_a_node_on_which_it_fails(
    tmp_path, healthy, fails_at_first
):
    fill = {"do": "fill-disk", "at": "1s"}
    timeline = [fill | {"nodes": "c" if healthy == "b" else "b"}]
    if fails_at_first:
        timeline.append(fill | {"nodes": healthy, "for": "4s"})
    timeline.append(SERVE | {"at": "2s", "on": ["b", "c"], "guardians": 1})
    cables = [{"between": ["a", node]} for node in "bc"]
    mesh = {"members": ["a", "b", "c"], "contacts": [], "cables": cables}
    outcome = run(tmp_path, "pass", duration="40s", timeline=timeline, **mesh)
    assert outcome.counters["service_turns"] == 3
