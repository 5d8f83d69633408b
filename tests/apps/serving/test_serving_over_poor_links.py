"""A served model tells a late pass or a thin link from a failed node."""

from typing import Any

import pytest

from protocols.types import SECOND
from sim.outcomes.outcome import Outcome
from tests.sim.modes.drawn_traffic import run_in
from tests.sim.wrong_passes import outcome_of

pytestmark = pytest.mark.long

HIDDEN_BYTES = 8192


def with_late_pass(late_s: int, origin: str, *timeline: Any, seconds: int) -> Outcome:
    """Serve a model on `s`, or else on `g`. Their second and last pass is due at 12 s."""
    return outcome_of(
        {"gs": [(0, 10), (12, 170)]},
        {"gs": [(0, 10), (12 + late_s, 170)]},
        {"do": "serve-model", "from": origin, "on": ["s", "g"], "at": "3s"},
        *timeline,
        duration=f"{seconds}s",
    )


def test_a_replica_stays_through_a_late_pass() -> None:
    requests = {"do": "infer", "from": "g", "at": "8s", "count": 4, "rate_hz": 0.1}
    outcome = with_late_pass(20, "g", requests, seconds=50)
    assert [each.node for each in outcome.requests] == ["s"] * 4
    assert outcome.counters["note.model-moved"] == 1  # That is the first assignment.
    assert "note.model-taken-over" not in outcome.counters


@pytest.mark.extended
@pytest.mark.parametrize("origin", ["g", "s"])
def test_an_idle_model_waits_for_a_pass_that_is_two_minutes_late(origin: str) -> None:
    outcome = with_late_pass(120, origin, seconds=160)
    assert outcome.counters["note.model-moved"] == 1
    assert "note.model-taken-over" not in outcome.counters


@pytest.mark.extended
def test_a_late_pass_does_not_make_another_node_the_nearest() -> None:
    outcome = outcome_of(
        {"gs": [(0, 10), (12, 170)], "gr": [(0, 170)], "rt": [(0, 170)]},
        {"gs": [(0, 10), (32, 170)]},
        {"do": "serve-model", "from": "g", "at": "3s"},
        hardware=[{"nodes": ["g", "r"], "slots": 0}],
        duration="45s",
    )
    assert outcome.counters["note.model-moved"] == 1


def test_a_drained_node_hands_no_packet_to_a_neighbour_whose_pass_has_ended() -> None:
    """The drain ends at 11 s, while the link of the first pass has not been closed yet.

    The run raises a violation if a packet is sent on that link.
    """
    outcome_of(
        {"gs": [(0, 10), (12, 170)], "gr": [(0, 170)], "rt": [(0, 170)]},
        {"gs": [(0, 10), (32, 170)]},
        {"do": "drain", "nodes": ["g", "r"], "at": "1s"},
        {"do": "serve-model", "from": "g", "at": "3s"},
        duration="15s",
    )


def test_a_model_in_use_moves_before_its_requests_time_out() -> None:
    requests = {"do": "infer", "from": "g", "at": "8s", "count": 2, "rate_hz": 0.3}
    outcome = with_late_pass(120, "g", requests, seconds=60)
    assert [(each.node, each.code) for each in outcome.requests] == [("s", ""), ("g", "")]


def with_split_model(rate_bps: float, prompt: int, *faults: Any) -> Outcome:
    """Send a prompt at 15 s to two stages whose link has a given rate."""
    serve = {"do": "serve-model", "from": "user", "on": ["a", "b"], "stages": 2, "at": "3s"}
    keys = {
        "duration": f"{22 + round(1.3 * prompt * HIDDEN_BYTES * 8 / rate_bps)}s",
        "members": ["user", "a", "b"],
        "cables": [
            {"between": ["user", "a"], "light": "1ms"},
            {"between": ["a", "b"], "light": "1ms", "rate_bps": rate_bps},
        ],
        "timeline": [
            serve | {"model_bytes": 1000, "hidden_bytes": HIDDEN_BYTES},
            {"at": "15s", "do": "infer", "from": "user", "size_bytes": prompt, "tokens": 6},
            *faults,
        ],
    }
    return run_in("full", keys)


@pytest.mark.parametrize(
    ("rate_bps", "prompt"),
    [
        (1e6, 128),
        (0.25e6, 32),
        pytest.param(0.5e6, 128, marks=pytest.mark.extended),
        pytest.param(0.25e6, 256, marks=pytest.mark.extended),  # It outlasts the idle timeouts.
    ],
)
def test_hidden_states_cross_a_thin_link_once(rate_bps: float, prompt: int) -> None:
    (request,) = with_split_model(rate_bps, prompt).requests
    token_s = HIDDEN_BYTES * 8 / rate_bps
    assert (request.node, request.code) == ("b", "")
    assert 1 < (request.first_token_at - request.sent_at) / SECOND / (prompt * token_s) < 1.3
    assert 1 < 1 / request.tokens_per_s / token_s < 2


@pytest.mark.extended
def test_a_stage_that_fails_behind_a_thin_link_is_replaced() -> None:
    (request,) = with_split_model(0.25e6, 64, {"at": "20s", "do": "kill", "nodes": "b"}).requests
    assert (request.node, request.code) == ("a", "")
    assert request.ended_at - request.sent_at < 15 * SECOND
