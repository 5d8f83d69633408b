"""A modelled language model pays for its prompt, its hidden states and its KV cache."""

from math import inf, isnan
from typing import Any

import pytest

from sim.outcomes.metrics import compute_metrics
from sim.outcomes.outcome import Outcome
from tests.sim.modes.drawn_traffic import run_in

pytestmark = pytest.mark.long

COSTS = {"prompt_compute": "1ms", "hidden_bytes": 8192, "cache_row_bytes": 8}


def run(costs: dict[str, Any], rate_bps: float, *faults: Any, tokens: int = 11) -> Outcome:
    """Send a prompt of 64 tokens, which is one step, to two stages that share a link."""
    serve = {"do": "serve-model", "from": "user", "on": ["a", "b"], "stages": 2, "compute": "20ms"}
    keys = {
        "duration": "25s",
        "members": ["user", "a", "b"],
        "cables": [
            {"between": ["user", "a"], "light": "1ms"},
            {"between": ["a", "b"], "light": "1ms", "rate_bps": rate_bps},
        ],
        "timeline": [
            serve | {"at": "3s", "model_bytes": 1000} | costs,
            {"at": "10s", "do": "infer", "from": "user", "size_bytes": 64, "tokens": tokens},
            *faults,
        ],
    }
    return run_in("full", keys)


def test_tokens_take_their_computing_time_and_that_of_their_hidden_states() -> None:
    outcomes = [run(COSTS, 1e10), run(COSTS, 2e6), run(COSTS | {"prompt_compute": "3ms"}, 1e10)]
    assert not outcomes[0].warnings and outcomes[0].requests[0].tokens == 11
    fast, thin, slow = map(compute_metrics, outcomes)
    hidden_ms = 8192 * 8 / 2e3
    for first in (f"first_token_ms_{rank}" for rank in ("p50", "p90", "p99", "worst")):
        assert slow[first] - fast[first] == pytest.approx(2 * 64 * 2, rel=0.01)
        assert thin[first] - fast[first] == pytest.approx(64 * hidden_ms, rel=0.05)
    assert 1e3 / fast["tokens_per_s"] == pytest.approx(2 * 20 + 4, rel=0.01)
    assert 1e3 / thin["tokens_per_s"] == pytest.approx(2 * 20 + 4 + hidden_ms, rel=0.1)


def test_a_stage_is_not_given_up_while_hidden_states_fill_its_link() -> None:
    (request,) = run(COSTS, 1e6, tokens=1).requests
    assert request.node == "b" and request.tokens_per_s is None
    assert 1 < (request.first_token_at - request.sent_at) / (64 * 8192 * 8 * 1e3) < 1.25


@pytest.mark.extended
def test_generated_tokens_do_not_wait_behind_the_input_of_a_job() -> None:
    job = {"do": "submit", "from": "a", "to": "a", "on": "b", "shards": 1, "guardians": 1}
    load = job | {"at": "9s", "input_bytes": 60_000_000}
    costs = COSTS | {"hidden_bytes": 32_768}
    idle, busy = (compute_metrics(run(costs, 1e8, *each)) for each in ([], [load]))
    assert busy["tokens_per_s"] > 0.7 * idle["tokens_per_s"]


def test_a_standby_gets_cache_rows_of_their_size() -> None:
    def sent_bytes(row_bytes: int) -> float:
        outcome = run({"stages": 1, "replicas": 2, "cache_row_bytes": row_bytes}, 1e9)
        return sum(each.value for each in outcome.samples if each.metric == "link_bytes")

    # Of the 74 rows, a multiple of four is copied.
    assert sent_bytes(20_000) - sent_bytes(8) == pytest.approx(72 * 20_000, rel=0.05)


def test_missing_costs_are_named_and_a_failed_request_never_has_a_first_token() -> None:
    outcome = run({}, 1e9, {"at": "9s", "do": "kill", "nodes": "user"})
    assert {warning.split()[-1] for warning in outcome.warnings} == set(COSTS)
    metrics = compute_metrics(outcome)
    assert metrics["first_token_ms_p50"] == inf and isnan(metrics["tokens_per_s"])
