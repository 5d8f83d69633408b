"""Every built-in metric of a run, against a value that was worked out by hand.

Cables and contacts carry 10 Gb/s. The headers of a packet add under 300 bytes to its payload, so a
payload of 60,000 bytes occupies a link for 48 µs, to within 0.5 %. The tests of the power model
check the metrics of batteries and temperatures.
"""

from math import inf, nan
from typing import Any, NamedTuple

import pytest
from pytest import approx

from meshd.scheduler.jobs.lateness import LateCause
from sim.outcomes.metrics import METRICS, RANKS, TIMES
from tests.sim.metrics.small_runs import FRAME_METRICS, LINE, PAIR, THIN, flow, run

POWER_METRICS = {"energy_wh", "battery_wh", "charge_share_least", "temperature_c_most"}
POWER_METRICS |= {"charge_share_mean", "battery_cycles_mean", "battery_cycles_most"}

WORKFLOW_METRICS = {metric for metric in METRICS if metric.startswith("workflow_")}
"""The metrics that need a workflow's file. `test_workflow_replay.py` works them out by hand."""

TOKEN_METRICS = {"tokens_per_s", *(f"first_token_ms_{rank}" for rank in RANKS)}
TOKEN_METRICS |= {"fleet_tokens_per_s", "joules_per_token", "late.queue", "late.no_replica"}
"""The metrics of a language model. `test_token_costs.py` and `test_late_requests.py` check them."""

DEADLINE_METRICS = {
    "on_time",
    "on_time_of",
    "jobs_undecided",
    *(f"late.{cause}" for cause in LateCause),
}
"""The metrics of deadlines. `test_deadlines.py` and `test_late_causes.py` check them."""

GPU_METRICS = {"gpu_share", "gpu_energy_wh"}
"""The metrics of GPUs. `test_simulated_gpus.py` works them out by hand."""

CLIENT_METRICS = {metric for metric in METRICS if metric.startswith("client_")}
"""The metrics that need a client. `test_client_metrics.py` works them out by hand."""


class Case(NamedTuple):
    scenario: str
    expected: dict[str, Any]
    lower_bounds: tuple[str, ...] = ()
    script: str = ""


def ranks(time: str, *values: float, **tolerance: float) -> dict[str, Any]:
    """Name the expected p50, p90, p99 and worst of a time."""
    pairs = zip(RANKS, values, strict=True)
    return {f"{time}_{rank}": approx(value, **tolerance) for rank, value in pairs}


def counts(items: str, **states: int) -> dict[str, int]:
    return {f"{items}_{state}": count for state, count in states.items()}


def timeline(*actions: str) -> str:
    return "timeline = [" + ", ".join(f"{{ {action} }}" for action in actions) + "]\n"


BIG = 'do = "send", from = "a", to = "b", size_bytes = 60000'
GAP = """members = ["a", "b"]
duration = "3h"
mode = "full"
contacts = [
  { between = ["a", "b"], from = "0s", to = "20s" },
  { between = ["a", "b"], from = "2h", to = "7230s" },
]
"""
"""Two contacts with 5 ms of light time, two hours apart. A link takes 18 light times to open."""

CASES = {
    # The n-th of ten packets that are sent at once waits for n - 1 others, and is n * 48 µs late.
    # The prediction uses the cable's measured delay, which is up to 0.1 µs too long.
    "a burst": Case(
        PAIR + timeline(*[f'at = "5s", {BIG}'] * 10),
        {
            **counts("packets", sent=10, delivered=10, lost=0, held=0, repeated=0),
            **ranks("latency_ms", 10.24, 10.432, 10.48, 10.48, abs=0.003),
            **ranks("excess_us", 240, 432, 480, 480, rel=0.005),
            **ranks("sending_us", 48, 48, 48, 48, rel=0.005),
            **ranks("queued_us", 192, 384, 432, 432, rel=0.005),
            **ranks("waited_us", 0, 0, 0, 0, abs=0.1),
        },
    ),
    # Packets come every 25 ms and leave every 50.2 ms, so the n-th queues for (n - 1) * 25.2 ms.
    # Their 80 Mb are offered in 4 s, and have arrived after 160 * 50.2 + 5 ms.
    "twice the capacity": Case(
        THIN + flow(160, 40),
        {
            **counts("packets", delivered=160, congested=0),
            "offered_mbps": approx(20),
            "goodput_mbps": approx(80 / 8.037, rel=0.002),
            "queued_ms_mean": approx(79.5 * 25.2, rel=0.005),
            **ranks("queued_us", *(n * 25_200 for n in (79, 143, 158, 159)), rel=0.005),
            **ranks("waited_us", 0, 0, 0, 0, abs=0.1),
        },
    ),
    # Of ten packets that are sent at once, five can arrive within 300 ms, after 5 * 50.2 + 5 ms.
    # The others count as queueing for ever, and not as waiting for anything else.
    "congestion": Case(
        THIN + timeline(*[f'at = "5s", {BIG.replace("60000", "62500")}, lifetime = "300ms"'] * 10),
        {
            **counts("packets", delivered=5, lost=5, congested=5),
            "offered_mbps": approx(nan, nan_ok=True),
            "goodput_mbps": approx(2.5 / 0.256, rel=0.002),
            "queued_ms_mean": approx(2 * 50.2, rel=0.002),
            **ranks("queued_us", 4 * 50_200, inf, inf, inf, rel=0.002),
            **ranks("sending_us", 50_200, 50_200, 50_200, 50_200, rel=0.002),
            **ranks("waited_us", 0, 0, 0, 0, abs=0.1),
        },
    ),
    # Four packets of 0.5 Mb are sent in 4 s, if the last has its second too. All arrive in time.
    "a light load": Case(
        THIN + flow(4, 1),
        {"offered_mbps": approx(0.5), "goodput_mbps": approx(0.5), "queued_ms_mean": 0},
    ),
    # Two packets wait 3,600 and 1,800 s for the second contact, and then 90 ms for its link.
    "packets across a gap": Case(
        GAP
        + timeline(
            *(f'at = "{at}", {BIG}, lifetime = "2h"' for at in ("10s", "1h", "90m")),
        ),
        {
            **ranks("latency_ms", 1_800_095, 3_600_095, 3_600_095, 3_600_095, abs=0.5),
            **ranks("waited_us", 90_000, 90_000, 90_000, 90_000, abs=100),
        },
    ),
    # One packet arrives after 10 ms. One is sent to a node that is dead, and one by it.
    "lost packets": Case(
        PAIR
        + timeline(
            'at = "5s", do = "send", from = "a", to = "b"',
            'at = "6s", do = "kill", nodes = "b"',
            'at = "10s", do = "send", from = "a", to = "b", lifetime = "1s"',
            'at = "10s", do = "send", from = "b", to = "a"',
        ),
        {
            **counts("packets", sent=3, delivered=1, lost=2, held=0),
            **ranks("latency_ms", inf, inf, inf, inf),
            **ranks("queued_us", inf, inf, inf, inf),
        },
    ),
    # One packet arrives after 5 ms. Two have waited 1,800 and 600 s when the run ends.
    "held packets": Case(
        GAP.replace('"3h"', '"119m"')
        + timeline(*(f'at = "{at}", {BIG}, lifetime = "1h"' for at in ("10s", "89m", "109m"))),
        {
            **counts("packets", sent=3, delivered=1, lost=0, held=2),
            **ranks("latency_ms", 600_000, 1_800_000, 1_800_000, 1_800_000),
            "held_most": 2,
        },
        tuple(f"{time}_{rank}" for time in list(TIMES)[:5] for rank in RANKS),
    ),
    # Receipts take 10 ms, and 3,600 s + 90 ms + 10 ms. One letter expires, and one is 30 min old.
    "letters": Case(
        GAP
        + timeline(
            *(
                f'at = "{at}", do = "post", from = "a", to = "b", lifetime = "{lifetime}"'
                for at, lifetime in (("10s", "1h"), ("1h", "2h"), ("1h", "1m"), ("150m", "2h"))
            )
        ),
        {
            **counts("letters", posted=4, delivered=2, failed=1, unfinished=1),
            **ranks("letter_ms", 3_600_100, inf, inf, inf, abs=0.5),
        },
    ),
    # The jobs take 10 s, miss a deadline, run for 30 s until the end, and find their node dead.
    # The first still counts after its node has died, and the nodes' wrong clocks change nothing.
    "jobs": Case(
        LINE.replace('"20s"', '"60s"')
        + timeline(
            'at = "1s", do = "skew", nodes = "*", by = "3s"',
            'at = "5s", do = "submit", from = "a", to = "a", shards = 2, guardians = 1',
            'at = "20s", do = "submit", from = "b", to = "b", shards = 1, deadline_s = 2',
            'at = "30s", do = "submit", from = "b", to = "b", shards = 1, estimate_s = 100',
            'at = "40s", do = "kill", nodes = "a"',
            'at = "41s", do = "submit", from = "a", to = "a", shards = 1',
            'at = "41s", do = "post", from = "a", to = "b"',
        ),
        {
            **counts("jobs", submitted=4, completed=1, failed=2, unfinished=1),
            **counts("shards", delivered=2, replaced=0),
            **counts("letters", posted=1, failed=1),
            **ranks("job_s", 30, inf, inf, inf),
        },
        ("job_s_p50",),
    ),
    "a job under a wrong clock": Case(
        PAIR
        + timeline(
            'at = "1s", do = "skew", nodes = "*", by = "3s"',
            'at = "5s", do = "submit", from = "a", to = "a", shards = 1',
        ),
        ranks("job_s", 10, 10, 10, 10, abs=0.5),
    ),
    # Each node has one shard when b dies. The count stays when the job's own node dies too.
    "a replaced shard": Case(
        PAIR.replace('"20s"', '"90s"')
        + timeline(
            'at = "5s", do = "submit", from = "a", to = "a", shards = 2, guardians = 1',
            'at = "8s", do = "kill", nodes = "b"',
            'at = "80s", do = "kill", nodes = "a"',
        ),
        {"jobs_completed": 1, **counts("shards", delivered=2, replaced=1)},
    ),
    # Only b runs shards, one at a time, from 5 s on. It dies during the second of three, which
    # therefore starts twice. The third was only waiting, and the first has been delivered.
    "repeated work": Case(
        PAIR.replace('"20s"', '"120s"')
        + timeline(
            'at = "1s", do = "drain", nodes = "a"',
            'at = "5s", do = "submit", from = "a", to = "a", shards = 3, estimate_s = 10',
            'at = "20s", do = "kill", nodes = "b", for = "5s"',
        ),
        {"jobs_completed": 1, "shards_rerun": 1},
    ),
    # The jobs have 2 * 2 + 1 and 2 shards, whose verification copies do not count. Only their
    # guardians remember them at the end.
    "jobs that outlive their node": Case(
        LINE.replace('"20s"', '"90s"')
        + timeline(
            'at = "5s", do = "submit", from = "a", to = "b", shards = 2, stages = 2, gather = true',
            'at = "50s", do = "submit", from = "a", to = "b", shards = 2, verify = "dup"',
            'at = "80s", do = "destroy", nodes = "a"',
        ),
        {"jobs_completed": 2, "shards_delivered": 7},
    ),
    # A request takes 10 + 100 + 10 ms. Those from 14 s on find no model. The second stream writes
    # 1,000 bytes every 2 s from 11 s on, and the service has three turns.
    "applications": Case(
        LINE
        + timeline(
            'at = "2s", do = "serve", from = "d", turns = 3, every = "3s", guardians = 1',
            'at = "3s", do = "serve-model", from = "a", on = ["b"], compute = "100ms"',
            'at = "5s", do = "stream", from = "a", to = "c", size_bytes = 5000',
            'at = "6s", do = "infer", from = "a", count = 10, rate_hz = 1.0',
            'at = "11s", do = "stream", from = "a", to = "c", size_bytes = 10000, writes = 10, '
            "rate_hz = 0.5",
            'at = "13500ms", do = "stop-model"',
        ),
        {
            **counts("requests", sent=10, answered=8, failed=2, unfinished=0),
            **ranks("request_ms", 120, inf, inf, inf, abs=0.1),
            **counts("streams", opened=2, completed=1),
            "stream_bytes_delivered": 10_000,
            "service_turns": 3,
        },
    ),
    # The last regular sample is at 14 s, before both faults. Of the cables between the three
    # survivors, one is cut.
    "the state at the end": Case(
        LINE
        + 'sample_every = "14s"\n'
        + timeline(
            'at = "15s", do = "cut", between = ["a", "b"]', 'at = "20s", do = "kill", nodes = "d"'
        ),
        {"alive": 3, "nodes_whole": 4, "links_missing": 1, "known_share": 1},
    ),
    # Of 12 ordered pairs, only a and b, and c and d, know each other.
    "two islands": Case(
        LINE.replace('  { between = ["b", "c"], light = "10ms" },\n', ""),
        {"known_share": approx(4 / 12), "known_s": inf},
    ),
    # The link is ready after 18 light times, and the nodes' records then take one more.
    "two strangers": Case(PAIR + 'sample_every = "10s"\n', {"known_s": approx(0.19, abs=0.001)}),
    # The route from a to c is direct, then through b, and then direct again. Pings, whose paths
    # are those of their replies, follow the same three routes.
    "a detour": Case(
        'members = ["a", "b", "c"]\nduration = "60s"\n'
        + 'cables = [{ between = ["a", "b"] }, { between = ["b", "c"] }, '
        + '{ between = ["a", "c"] }]\n'
        + timeline(
            'at = "10s", do = "cut", between = ["a", "c"], for = "10s"',
            *(
                f'at = "{at}s", do = "{kind}", from = "a", to = "c"'
                for at in (5, 6, 18, 19, 55)
                for kind in ("send", "ping")
            ),
        ),
        {"packets_delivered": 10, "path_changes": 4},
    ),
    # Ten packets a second occupy the link for 480 µs a second.
    "a steady flow": Case(
        PAIR + 'packets = [{ count = 100, size_bytes = 60000, pairs = [["a", "b"]] }]\n',
        {"link_utilisation_worst": approx(0.00048, rel=0.11)},
    ),
    # At a thousandth of its rate, they occupy it for 480 ms a second.
    "a throttled link": Case(
        PAIR
        + 'packets = [{ count = 100, size_bytes = 60000, pairs = [["a", "b"]], at = "5050ms" }]\n'
        + timeline('at = "1s", do = "disturb", nodes = "a", rate = 0.001'),
        {"link_utilisation_worst": approx(0.48, rel=0.01)},
    ),
    # Ten packets occupy the link for 480 µs of a pass of 29.92 s, between two samples.
    "a pass between samples": Case(
        GAP + timeline(*[f'at = "7210s", {BIG}'] * 10),
        {"link_utilisation_worst": approx(480e-6 / 29.92, rel=0.02)},
    ),
    # Each node handles one event, which starts it.
    "a script": Case(
        'members = ["a", "b"]\nduration = "1ms"\nmode = "full"\n',
        {"broken": 2, "events": 2},
        script="async def experiment(mesh):\n    for n in 0, 1, 0:\n        mesh.claim(n, n)\n",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_metrics_have_the_values_worked_out_by_hand(name):
    case = CASES[name]
    result, _ = run(case.scenario, script=case.script)
    assert {metric: result.metrics[metric] for metric in case.expected} == case.expected
    assert result.lower_bounds == case.lower_bounds


def test_every_metric_has_a_value_worked_out_by_hand():
    checked = {metric for case in CASES.values() for metric in case.expected}
    checked |= {*FRAME_METRICS, "packets_looped"}  # in `test_frame_counts.py`
    checked |= DEADLINE_METRICS
    checked |= GPU_METRICS
    assert checked | POWER_METRICS | WORKFLOW_METRICS | TOKEN_METRICS | CLIENT_METRICS == set(
        METRICS
    )


@pytest.mark.long
@pytest.mark.parametrize("name", ["lost packets", "jobs", "the state at the end", "two strangers"])
def test_whole_daemons_give_the_same_values(name):
    case = CASES[name]
    result, _ = run(case.scenario.replace(", guardians = 1", ""), "full")
    expected = {k: v for k, v in case.expected.items() if not k.startswith("queued_us")}
    assert {metric: result.metrics[metric] for metric in expected} == expected


@pytest.mark.long
@pytest.mark.parametrize(
    "script", ["", "def experiment(world):\n    world.run_for(15 * 10**9)\n"], ids=["file", "world"]
)
def test_the_time_of_convergence_does_not_depend_on_the_sampling_interval(script):
    _, finely = run(LINE.replace('"20s"', '"1s"') + 'sample_every = "1ms"\n')
    ticks = {sample.at for sample in finely.samples if sample.metric == "alive"}
    shares = (each for each in finely.samples if each.metric == "known_share" and each.at in ticks)
    first_s = (next(each.at for each in shares if each.value == 1) - finely.start) / 1e9
    coarsely, outcome = run(LINE + 'sample_every = "7s"\n', script=script)
    assert first_s - 0.001 < coarsely.metrics["known_s"] <= first_s
    sampled_s = [
        (each.at - outcome.start) / 1e9 for each in outcome.samples if each.metric == "alive"
    ]
    assert sampled_s == [0, 7, 14, 20]


def test_nodes_know_each_other_from_the_death_of_the_only_stranger():
    scenario = PAIR.replace('["a", "b"]\n', '["a", "b", "c"]\n') + 'sample_every = "10s"\n'
    result, _ = run(scenario + timeline('at = "3250ms", do = "kill", nodes = "c"'))
    assert result.metrics["known_s"] == 3.25
