"""Requests to a served model from a table: their verdicts, their causes, tokens and energy."""

import pytest
from pytest import approx

from sim import Simulation
from sim.experiment import prepare
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.scenario.schedule import schedule_of

pytestmark = pytest.mark.long

ALONE = {"members": ["a"], "duration": "20s"}
SERVE = {"do": "serve-model", "from": "a", "on": ["a"], "server": True, "compute": "100ms"}
INFER = {"do": "infer", "from": "a", "at": "3s", "tokens": 10, "first_token_within": "0.5s"}
CRAFT = {"array_w": 500, "bus_w": 10, "work_w": 20, "battery_wh": 1}
CRAFT |= {"radiator_m2": 1, "heat_capacity_j_k": 1e5}


def run(keys, *timeline):
    """Return the verdicts of a run's requests, and its metrics."""
    with Simulation(keys | {"timeline": list(timeline)}) as mesh:
        mesh.run_for(12)
        return [each.verdict for each in mesh.requests()], mesh.metrics()


def requests_in(tmp_path, text, **keys):
    (tmp_path / "t.csv").write_text(text)
    timeline = [{"do": "infer", "from": "a", "table": "t.csv", **keys}]
    scenario = scenario_from_mapping(ALONE | {"timeline": timeline})
    steps = schedule_of(scenario, prepare(ScenarioFile(tmp_path / "s.toml", "", scenario)), 1)
    return [step.action for step in steps]


@pytest.mark.parametrize(
    "header",
    [
        "at,prompt_tokens,tokens",
        "arrived_at,num_prefill_tokens,num_decode_tokens",
        "TIMESTAMP,ContextTokens,GeneratedTokens",
        "Timestamp,Request tokens,Response tokens",
    ],
)
def test_the_headings_of_public_traces_give_the_counts_of_tokens(tmp_path, header):
    columns = {"last_token_within": f"2 + 0.5 * {header.split(',')[2]}"}
    requests = requests_in(tmp_path, f"{header}\n0,700,4\n1,30,9\n", columns=columns)
    assert [(r.prompt_size, r.tokens, r.deadline_s) for r in requests] == [
        (700, 4, 4),
        (30, 9, 6.5),
    ]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({}, "no tokens to generate"),
        ({"count": 3}, "remove `count`"),
        ({"columns": {"estimate_s": "x"}}, "no column can give 'estimate_s'"),
        ({"first_token_within": "soon"}, "first_token_within"),
    ],
)
def test_a_mistake_about_a_table_of_requests_is_refused(tmp_path, keys, message):
    with pytest.raises(ScenarioError, match=message):
        requests_in(tmp_path, "at,x\n0,1\n", **keys)


def test_frames_have_no_time_limits_of_tokens():
    with pytest.raises(ScenarioError, match="add `tokens`"):
        scenario_from_mapping(ALONE | {"timeline": [INFER | {"tokens": 0}]})


def test_each_request_has_the_verdict_worked_out_by_hand():
    verdicts, metrics = run(
        ALONE,
        SERVE | {"concurrency": 1, "prompt_compute": "1ms", "start": "2s"},
        INFER | {"at": "0.5s", "prompt_tokens": 0},
        INFER | {"at": "4s", "prompt_tokens": 0, "count": 2},
        INFER | {"at": "7s", "prompt_tokens": 500, "tokens": 1},
        INFER | {"at": "8s", "prompt_tokens": 0, "last_token_within": "0.9s"},
        {"do": "infer", "from": "a", "at": "9.5s", "tokens": 1, "prompt_tokens": 0},
        INFER | {"at": "11.5s", "prompt_tokens": 0},
    )
    assert verdicts == ["no_replica", "on_time", "queue", "too_long", "too_long", "", "undecided"]
    assert (metrics["late.queue"], metrics["late.too_long"]) == (1, 2)
    assert metrics["fleet_tokens_per_s"] == approx(43 / 11.5)


@pytest.mark.parametrize(
    ("link", "cause"),
    [
        ({"to": "2.9s"}, "no_contact"),
        ({"rate_bps": 1e6}, "uplink"),
    ],
)
def test_the_link_to_the_replica_can_be_the_cause(link, cause):
    keys = ALONE | {"members": ["g", "a"], "contacts": [{"between": ["g", "a"], **link}]}
    keys["hardware"] = [{"nodes": "g", "slots": 0}]
    verdicts, _ = run(keys, SERVE, INFER | {"from": "g", "prompt_tokens": 100_000})
    assert verdicts == [cause]


def test_a_thin_link_back_is_the_cause_of_a_late_answer():
    cable = {"between": ["g", "a"], "rate_bps": 1e7, "back_rate_bps": 64e3}
    keys = ALONE | {"members": ["g", "a"], "cables": [cable]}
    infer = INFER | {"from": "g", "prompt_tokens": 0, "tokens": 1_000}
    infer |= {"first_token_within": "3s", "last_token_within": "3s"}
    assert run(keys, SERVE | {"compute": "1ms"}, infer)[0] == ["downlink"]


def test_a_request_whose_server_crashes_is_late_for_another_cause():
    keys = ALONE | {"members": ["g", "a"], "cables": [{"between": ["g", "a"]}]}
    crash = {"do": "kill", "at": "3.5s", "nodes": "a"}
    assert run(keys, SERVE, INFER | {"from": "g", "prompt_tokens": 0}, crash)[0] == ["other"]


def test_an_answer_that_overheats_its_spacecraft_is_late():
    craft = CRAFT | {"array_w": 5_000, "radiator_m2": 0.1, "heat_capacity_j_k": 5}
    node = {"craft": craft, "gpus": 2, "gpu_each_w": 200}
    serve = SERVE | {"concurrency_per_gpu": 1, "start": "0s"}
    assert run(ALONE | {"node": node}, serve, INFER | {"at": "1s", "tokens": 60})[0] == ["heat"]


@pytest.mark.parametrize(("array_w", "verdict"), [(500, "on_time"), (20, "power")])
def test_an_answer_that_takes_the_battery_below_its_floor_is_late(array_w, verdict):
    node = {"craft": CRAFT, "array_w": array_w, "gpus": 2, "gpu_each_w": 200}
    serve = SERVE | {"concurrency_per_gpu": 1, "start": "0s"}
    infer = INFER | {"at": "1s", "tokens": 60, "count": 2, "rate_hz": 1e6}
    verdicts, metrics = run(ALONE | {"node": node}, serve, infer)
    assert verdicts == [verdict] * 2
    assert metrics["joules_per_token"] == approx(6 * 420 / 120, rel=0.1)


def test_a_concurrency_for_each_gpu_needs_gpus():
    with pytest.raises(ScenarioError, match="with 0 GPUs"):
        run(ALONE, SERVE | {"concurrency_per_gpu": 2})
