"""Tests that a run's count of service turns survives the loss of nodes."""

from __future__ import annotations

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
