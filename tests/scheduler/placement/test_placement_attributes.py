"""Every documented attribute of a placement rule's arguments agrees with the simulator's truth."""

import re
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from pytest import approx

from protocols.types import SECOND
from sim import Simulation

MANUAL = Path(__file__).parents[3] / "docs/reference/placement-rules.md"
LIGHT_KM_S = 299_792.458
MODEL_BYTES = 1_000

SCENARIO = {
    "constellation": "D:1400:53:8/1/0",
    "epoch": "2026-03-20T12:00:00Z",
    "duration": "20m",
    "invariants": False,
    "hardware": [{"nodes": ["*-1", "*-2", "*-3"], "slots": 2, "speed": 2.0}],
    "node": {
        "slots": 1,
        "start_charge": 0.8,
        "craft": {
            "array_w": 25,
            "bus_w": 8,
            "work_w": 10,
            "battery_wh": 30,
            "radiator_m2": 0.1,
            "heat_capacity_j_k": 2000,
            "floor": 0.3,
        },
    },
}


class Call(NamedTuple):
    """One call of the rule, with what the simulator knew at that instant."""

    view: Any
    shard: Any
    chosen: Any
    home: str
    job: dict[str, Any]
    at: int
    states: dict[str, Any]
    light_s: dict[str, float]
    """The light time from the coordinator to itself and to each of its neighbours."""


class Run(NamedTuple):
    calls: list[Call]
    results: list[Any]
    runs: dict[tuple[str, int], Any]
    """The run of each shard, by the name of its job and its number."""
    history: dict[int, dict[str, Any]]
    """The true states of all nodes at each full minute."""


def job_keys(number):
    return {
        "name": f"job{number}",
        "shards": 1 + number % 2,
        "estimate_s": 100.0 + 10 * number,
        "deadline_s": 600.0 + number if number < 11 else 150.0,  # The last job is too slow.
        "priority": 5 if number else 4,
        "model_bytes": MODEL_BYTES + number,
        "input_bytes": 100 * (number + 1),
        "output_bytes": 50 * (number + 1),
        "guardians": 1,
    }


@pytest.fixture(scope="module")
def run():
    """Submit a job every minute, in turn at each node, and keep all that the rule sees."""
    seen, results, calls, history, names = [], [], [], {}, {}

    class Rule:
        def __call__(self, view, shard):
            chosen = view.nodes[len(seen) % 3]
            seen.append((view, shard, chosen))
            return chosen

        def on_result(self, result):
            results.append(result)

    with Simulation(SCENARIO | {"node": SCENARIO["node"] | {"placement": Rule}}) as mesh:
        for number in range(12):
            mesh.run_until(60 * number + 60)
            history[mesh.now] = mesh.states()
            mesh.run_for(7 + number)
            home, job, states, at = (
                mesh.names[number % 8],
                job_keys(number),
                mesh.states(),
                mesh.now,
            )
            near = [home, *(link.peer for link in states[home].links)]
            light_s = {name: mesh.distance_km(home, name) / LIGHT_KM_S for name in near}
            before = len(seen)
            names[mesh.submit(home, home, **job)] = job["name"]
            mesh.run_for(1)
            assert len(seen) - before == job["shards"]
            calls += [Call(*each, home, job, at, states, light_s) for each in seen[before:]]
        mesh.run_until(1_150)
        runs = {(names[each.job], each.shard): each for each in mesh.shard_runs()}
    return Run(calls, results, runs, history)


def of_calls(pair):
    return lambda run: [pair(call) for call in run.calls]


def of_nodes(pair):
    return lambda run: [
        pair(node, call.states[node.name], call) for call in run.calls for node in call.view.nodes
    ]


def of_conditions(pair):
    """Compare a condition with the truth at the time that its age gives, where that was sampled."""

    def pairs(run):
        own = [pair(call.view.own, call.states[call.home]) for call in run.calls]
        others = [
            pair(node, run.history[at][node.name])
            for call in run.calls
            for node in call.view.nodes
            if (at := call.at - node.condition_age_ns) in run.history
        ]
        assert len(others) > 50
        return own + others

    return pairs


def of_runs(pair):
    def pairs(run):
        runs = [(call, run.runs[call.shard.job, call.shard.number]) for call in run.calls]
        return [pair(call, ran) for call, ran in runs if ran.code == "ok"]

    return pairs


def of_results(pair):
    def pairs(run):
        calls = {(call.shard.job, call.shard.number): call for call in run.calls}
        keys = [(result.shard.job, result.shard.number) for result in run.results]
        assert sorted(keys) == sorted(calls)
        return [
            pair(result, calls[key], run.runs[key])
            for result, key in zip(run.results, keys, strict=True)
        ]

    return pairs


def delays(run):
    return [
        (node.delay_ns / SECOND, approx(call.light_s[node.name], abs=1e-3))
        for call in run.calls
        for node in call.view.nodes
        if node.name in call.light_s
    ]


def ages(run):
    """A node last announced its condition at the full minute, or when a shard began or ended."""
    pairs = []
    for call in run.calls:
        for node in call.view.nodes:
            runs = [each for each in run.runs.values() if each.node == node.name]
            changes = [at for each in runs for at in (each.started_at, each.ended_at)]
            if node.name == call.home:
                pairs.append((node.condition_age_ns, 0))
            elif not call.states[node.name].running and not any(
                call.at - 90 * SECOND < at < call.at for at in changes
            ):
                pairs.append((node.condition_age_ns, call.at % (60 * SECOND)))
    return pairs


def sunlit_share(state, seconds):
    lasting = min(seconds, state.light_change_s or seconds) / seconds
    return state.sunlight * lasting + (1 - state.sunlight) * (1 - lasting)


def about(duration_ns):
    return approx(duration_ns, abs=SECOND)


def predicted(at, call, ran):
    """A prediction is exact, but late by up to the longest run if the shard has to queue."""
    late_ns = 210 * SECOND if ran.started_at > ran.ready_at + SECOND else 0
    return approx(at - call.at + late_ns / 2, abs=late_ns / 2 + SECOND)


COMPARISONS = {
    "view.at": of_calls(lambda call: (call.view.at, call.at)),
    "view.nodes": of_calls(
        lambda call: (
            (call.view.nodes[0].name, sorted(node.name for node in call.view.nodes)),
            (call.home, sorted(call.states)),
        )
    ),
    "view.own": of_calls(lambda call: (call.view.own.name, call.home)),
    "shard.job": of_calls(lambda call: (call.shard.job, call.job["name"])),
    "shard.number": of_runs(
        lambda call, ran: ((call.shard.number, call.chosen.name), (ran.shard, ran.node))
    ),
    "shard.work_ns": of_calls(
        lambda call: (call.shard.work_ns, about(call.job["estimate_s"] * SECOND))
    ),
    "shard.input_bytes": of_calls(
        lambda call: (call.shard.input_bytes, call.job["model_bytes"] + call.job["input_bytes"])
    ),
    "shard.output_bytes": of_calls(
        lambda call: (call.shard.output_bytes, call.job["output_bytes"])
    ),
    "shard.deadline_ns": of_calls(
        lambda call: (call.shard.deadline_ns, call.job["deadline_s"] * SECOND)
    ),
    "shard.priority": of_calls(lambda call: (call.shard.priority, call.job["priority"])),
    "node.name": of_runs(lambda call, ran: (call.chosen.name, ran.node)),
    "node.slots": of_nodes(lambda node, state, call: (node.slots, state.slots)),
    "node.is_own": of_nodes(lambda node, state, call: (node.is_own, node.name == call.home)),
    "node.speed": of_runs(
        lambda call, ran: (
            call.chosen.speed,
            approx(call.job["estimate_s"] * SECOND / (ran.ended_at - ran.started_at), rel=0.01),
        )
    ),
    "node.delay_ns": delays,
    "node.start_ns": of_runs(
        lambda call, ran: (call.chosen.start_ns, predicted(ran.started_at, call, ran))
    ),
    "node.finish_ns": of_runs(
        lambda call, ran: (call.chosen.finish_ns, predicted(ran.ended_at, call, ran))
    ),
    "node.sunlit": of_nodes(lambda node, state, call: (node.sunlit, state.sunlight > 0)),
    "node.light_change_ns": of_nodes(
        lambda node, state, call: (node.light_change_ns, about(state.light_change_s * SECOND))
    ),
    "node.sunlight": of_nodes(
        lambda node, state, call: (
            node.sunlight(0, 600 * SECOND),
            approx(sunlit_share(state, 600), abs=0.01),
        )
    ),
    "node.state_of_charge": of_conditions(
        lambda node, state: (node.state_of_charge, approx(state.charge))
    ),
    "node.charge": of_conditions(lambda node, state: (node.charge, round(100 * state.charge))),
    "node.temperature_c": of_conditions(
        lambda node, state: (node.temperature_c, approx(state.temperature_c))
    ),
    "node.backlog_ns": of_conditions(
        lambda node, state: (node.backlog_ns, about(state.backlog_s * SECOND))
    ),
    "node.condition_age_ns": ages,
    "result.shard": of_results(lambda result, call, ran: (result.shard, call.shard)),
    "result.node": of_results(lambda result, call, ran: (result.node.name, ran.node)),
    "result.code": of_results(
        lambda result, call, ran: (result.code, "ok" if ran.code == "ok" else "deadline")
    ),
    "result.elapsed_ns": of_results(
        lambda result, call, ran: (result.elapsed_ns, about(ran.ended_at - call.at))
    ),
    "result.run_ns": of_results(
        lambda result, call, ran: (
            result.run_ns,
            about(ran.ended_at - ran.started_at) if ran.code == "ok" else 0,
        )
    ),
}
"""For each attribute, a function that returns pairs of what the rule saw and what was true."""


def test_every_documented_attribute_is_compared_with_the_truth():
    rows = [line for line in MANUAL.read_text().splitlines() if line.startswith("| `")]
    cells = " ".join(row.split("|")[1] for row in rows)
    documented = set(re.findall(r"`((?:view|shard|node|result)\.\w+)", cells))
    assert documented - {"shard.refuse"} == set(COMPARISONS)


@pytest.mark.long
@pytest.mark.parametrize("attribute", COMPARISONS)
def test_an_attribute_varies_and_agrees_with_the_truth(run, attribute):
    pairs = COMPARISONS[attribute](run)
    assert [(seen, true) for seen, true in pairs if seen != true] == []
    assert len({repr(seen) for seen, _ in pairs}) > 1
