"""Tests the bound that contacts put on a fleet, and the estimate that comes before the search."""

from pathlib import Path
from random import Random

import pytest

from meshd.orbits.sky import format_time
from protocols.types import MINUTE
from sim.experiment import prepare, run_experiment
from sim.outcomes.deadlines import ON_TIME, Verdicts
from sim.scenario.files import ScenarioFile, parse_scenario
from sim.scenario.schedule import schedule_of
from sim.scenario.topology import with_truth
from sim.sweep.sizing.bound import ceiling_of
from sim.sweep.sizing.estimate import estimate_of

PASS = """
members = ["g", "h", "s"]
duration = "10m"
sample_every = "1m"
invariants = false
node.roster = "all"
hardware = [{ nodes = ["g", "h"], slots = 0 }]
contacts = [{ between = ["g", "s"], from = "100s", to = "200s", rate_bps = 8e6 }]
"""
"""A computer `s` that makes one pass over the station `g`, and none over the station `h`."""


def with_job(text: str = PASS, **keys: object) -> str:
    job = {"from": "g", "to": "g", "shards": 1, "estimate_s": 10, "deadline_s": 60} | keys
    return text + "\n[[jobs]]\n" + "".join(f"{key} = {value!r}\n" for key, value in job.items())


def document_of(text: str) -> ScenarioFile:
    return ScenarioFile(Path("fleet.toml"), text, parse_scenario(text))


def planned(text: str, seed: int = 1):
    document = document_of(text)
    topology = with_truth(prepare(document), document.scenario, seed)
    return document.scenario, topology, schedule_of(document.scenario, topology, seed)


def simulated(text: str, seed: int = 1) -> float:
    counts = Verdicts.of(run_experiment(document_of(text), "heap", seed)).counts
    return counts[ON_TIME] / counts.total()


CABLED = PASS + 'cables = [{ between = ["s", "g"] }]'
EARLY = {"at": "45s"}
"""A job that gets only the first 5 s of the pass."""

CASES = {
    "in the pass": (with_job(at="55s"), 1),
    "before the pass": (with_job(**EARLY), 0),
    "a submission that is repeated until the pass": (
        with_job(PASS.replace('"all"', '"neighbours"'), **EARLY),
        0,
    ),
    "a result after the pass": (with_job(at="195s"), 0),
    "a cable": (with_job(CABLED, **EARLY), 1),
    "slots at the station": (with_job(PASS.replace('["g", "h"]', '"h"'), **EARLY), 1),
    "a sink without contact": (with_job(at="110s", to="h"), 0),
    "a coordinator without contact": (with_job(at="195s", deadline_s=400, guardians=1), 0),
    "a pass that begins late": (with_job(PASS + 'truth.late_start = "20s"', at="55s"), 0),
    "an input that shrinks": (
        with_job(at="110s", input_bytes=200_000_000, input_compression_ratio=100),
        1,
    ),
}
"""Scenarios with one job, and whether it is on time."""


@pytest.mark.parametrize("name", CASES)
def test_the_bound_agrees_with_the_run_of_one_job(name: str) -> None:
    text, on_time = CASES[name]
    ceiling = ceiling_of(*planned(text))
    assert ceiling.on_time == simulated(text) == on_time
    assert on_time or ceiling.cause == "no_contact"


def test_the_bound_leaves_time_to_replace_a_sink() -> None:
    assert ceiling_of(*planned(with_job(at="10s", to="h", deadline_s=400))).on_time == 1


def test_jobs_that_wait_for_a_pass_compete_for_its_slots() -> None:
    text = with_job(at="1s", count=20, rate_hz=1, deadline_s=300, guardians=1)
    assert ceiling_of(*planned(text))[:2] == (0.5, "slots")


def test_a_station_with_bookings_has_only_those_passes(tmp_path: Path) -> None:
    ring = 'constellation = "D:8000:0:6/1/0"\nstations = ["Lagos"]\nduration = "5m"\n'
    ends = {"from": "Lagos", "to": "Lagos", "at": "10s"}
    scenario, topology, steps = planned(with_job(ring, **ends))
    assert ceiling_of(scenario, topology, steps).on_time == 1
    seen = topology.plan.contacts_of(topology.plan.index_of("Lagos"))[0]
    times = ",".join(format_time(scenario.start + n * MINUTE) for n in (2, 3))
    book = tmp_path / "book.csv"
    book.write_text(f"station,satellite,start,end\nLagos,{topology.plan.names[seen.peer]},{times}")
    booked = with_job(f"{ring}bookings = {str(book)!r}", **ends)
    assert ceiling_of(*planned(booked))[:2] == (0, "no_contact")


@pytest.mark.parametrize(
    "more",
    [
        'timeline = [{ at = "1s", do = "kill", nodes = "h" }]',
        'truth.clock_error = "1s"',
        'timeline = [{ do = "serve-model", from = "g" }, { do = "infer", from = "g" }]',
    ],
)
def test_a_run_that_its_plan_does_not_determine_has_no_bound_and_no_estimate(more: str) -> None:
    run = planned(with_job(PASS + more, **EARLY))
    assert (ceiling_of(*run).on_time, estimate_of(*run)) == (1, None)


def with_requests(server: str = "", **keys: object) -> str:
    """Return requests of 11 tokens that take 1 s for the first and 2 s in all."""
    text = PASS.replace('"10m"', '"220s"')
    text += '[[timeline]]\ndo = "serve-model"\nfrom = "s"\non = ["s"]\nserver = true\n'
    text += f'first_token = "0.5s"\nprompt_compute = "1ms"\ncompute = "0.1s"\n{server}\n'
    request = {"do": "infer", "from": "g", "at": "150s", "tokens": 11, "prompt_tokens": 500}
    request |= {"first_token_within": "1.5s", "last_token_within": "9s"} | keys
    return text + "[[timeline]]\n" + "".join(f"{k} = {v!r}\n" for k, v in request.items())


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "share", "cause"),
    [
        ({}, 1, ""),
        ({"at": "50s"}, 0, "no_contact"),
        ({"at": "198.5s"}, 0, "no_contact"),
        ({"at": "170s", "count": 4, "rate_hz": 0.09}, 0.75, "no_contact"),
        ({"first_token_within": "0.9s"}, 0, "too_long"),
        ({"last_token_within": "1.9s"}, 0, "too_long"),
    ],
)
def test_the_bound_and_the_estimate_agree_with_the_run_of_requests(keys, share, cause) -> None:
    text = with_requests(**keys)
    ceiling = ceiling_of(*planned(text))
    assert ceiling.on_time == estimate_of(*planned(text)) == simulated(text) == share
    assert not cause or ceiling.cause == cause


@pytest.mark.long
def test_only_the_estimate_counts_the_queue_of_a_server() -> None:
    text = with_requests("concurrency = 2", count=5, rate_hz=100)
    assert ceiling_of(*planned(text)).on_time == 1
    assert estimate_of(*planned(text)) == simulated(text) == 0.4


def random_scenario(rng: Random) -> str:
    """Return two stations and two computers with short passes, and jobs that may just fit."""
    contacts = []
    for pair in (["g", "s"], ["g", "t"], ["h", "s"], ["h", "t"], ["s", "t"]):
        for begin in rng.sample(range(0, 400, 80), rng.randint(0, 3)):
            times = f'from = "{begin}s", to = "{begin + rng.randint(5, 80)}s"'
            contacts.append(f"{{ between = {pair}, {times}, rate_bps = {rng.choice([1e6, 1e9])} }}")
    more = [
        "",
        'cables = [{ between = ["h", "t"] }]',
        'truth = { shift = "40s", jitter = "10s" }',
        'truth = { shift = "40s", known = true }',
    ]
    text = f"""
        members = ["g", "h", "s", "t"]
        duration = "11m"
        sample_every = "1m"
        invariants = false
        node = {{ roster = "{rng.choice(["all", "all", "neighbours"])}", speed = 2 }}
        hardware = [{{ nodes = "g", slots = 0 }}, {{ nodes = "h", slots = {rng.choice("001")} }}]
        contacts = [{", ".join(contacts)}]
        {rng.choice(more)}
    """
    for _ in range(5):
        keys = {
            "from": rng.choice("ggh"),
            "to": rng.choice("gghs"),
            "at": f"{rng.randrange(350)}s",
            "shards": rng.randint(1, 2),
            "estimate_s": rng.choice([2, 20, 60]),
            "deadline_s": rng.choice([15, 40, 110, 300]),
            "guardians": rng.choice([0, 1]),
            "input_bytes": rng.choice([1_000, 400_000]),
            "input_compression_ratio": rng.choice([1, 50]),
        }
        text = with_job(text, **keys)
    return text


@pytest.mark.long
def test_no_run_has_more_jobs_on_time_than_its_bound() -> None:
    tight = 0
    for seed in range(16):
        text = random_scenario(Random(seed))
        bound = ceiling_of(*planned(text, seed)).on_time
        share = simulated(text, seed)
        assert share <= bound, f"seed {seed}: {text}"
        tight += share == bound < 1
    assert tight >= 3, "the scenarios must come close to the bound, or they test nothing"


@pytest.mark.parametrize(
    ("keys", "share"),
    [
        ({}, 0.5),
        ({"shards": 2}, 0.2),
        ({"input_bytes": 30_000_000}, 0.1),
        ({"input_bytes": 30_000_000, "input_compression_ratio": 100}, 0.5),
        ({"output_bytes": 30_000_000}, 0.2),
        ({"gpus": 1}, 0),
    ],
)
def test_the_estimate_counts_slots_and_the_time_of_transfers(keys: dict, share: float) -> None:
    """Ten jobs of 10 s arrive at once during the pass, and have 55 s. The link carries 1 MB/s."""
    text = with_job(at="110s", count=10, rate_hz=1_000, deadline_s=55, **keys)
    assert estimate_of(*planned(text)) == share


@pytest.mark.parametrize(("lasers", "share"), [("", 0.5), ('{ between = ["s", "t"] }', 1)])
def test_the_estimate_pools_only_the_slots_that_links_join(lasers: str, share: float) -> None:
    text = PASS.replace('"h", "s"]', '"h", "s", "t"]') + f"cables = [{lasers}]"
    run = planned(with_job(text, at="110s", count=10, rate_hz=1_000, deadline_s=55))
    assert estimate_of(*run) == share
