"""Tests of the fuzzer: random scenarios satisfy all invariants, round-trip as TOML, and shrink."""

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from protocols.errors import InputError
from protocols.types import SECOND
from sim.cli import app
from sim.cli.swarm import swarm
from sim.engine.host import SkewedClock
from sim.engine.medium import Impairment, corrupted
from sim.fuzz import shrinker
from sim.fuzz.campaign import run_campaign
from sim.fuzz.generator import generate_scenario, select_seeds
from sim.fuzz.pairs import FAULT_KINDS
from sim.fuzz.seed_run import SeedResult, run_scenario, run_seed
from sim.fuzz.shrinker import Shrinker, count_components, without_member
from sim.fuzz.sometimes import SOMETIMES, never_reached
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, to_toml
from sim.scenario.schema import Scenario, Truth
from tests.mutants.hunt import MUTANTS


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 5))
def test_every_promise_holds_with_a_few_fixed_seeds(seed):
    result = run_seed(seed)
    assert result.details == ""
    assert result.checks > 1_000


@pytest.mark.extended
@pytest.mark.long
def test_every_promise_holds_in_drawn_meshes():
    """Run the first 40 seeds. `make long` runs more."""
    campaign = run_campaign(range(40), 2, lambda campaign: None)
    assert [(result.seed, result.details) for result in campaign.failed] == []
    assert campaign.seeds == 40
    assert campaign.rerun == 4
    assert campaign.checks > 500_000
    assert len(never_reached(campaign.reached)) < len(SOMETIMES) // 2


@pytest.mark.long
@pytest.mark.extended
def test_every_drawn_scenario_reads_back_as_it_was_written():
    for seed in range(100):
        scenario = generate_scenario(seed).scenario
        assert parse_scenario(to_toml(scenario)) == scenario


@pytest.mark.long
@pytest.mark.extended
def test_every_fault_is_drawn_by_some_seed():
    drawn = set().union(*(generate_scenario(seed).faults for seed in range(100)))
    assert drawn == set(FAULT_KINDS)


@pytest.mark.long
@pytest.mark.extended
def test_a_seed_draws_and_runs_the_same_again():
    assert generate_scenario(5) == generate_scenario(5)
    assert run_seed(5) == run_seed(5)


@pytest.mark.long
def test_a_planted_bug_is_found_and_shrunk():
    with MUTANTS["acknowledge-before-commit"].plant():
        drawn = generate_scenario(19)
        invariant = run_seed(19).violated
        assert invariant == "an accepted job is on disk"
        smallest = Shrinker(drawn.scenario, 19, invariant).run()
        assert run_scenario(smallest, 19).violated == invariant
        assert len(smallest.jobs) == 1
        assert smallest.timeline == smallest.packets == smallest.letters == ()
        assert len(smallest.members) <= 3  # two ends and the middle of a star
        assert parse_scenario(to_toml(smallest)) == smallest
    assert run_scenario(smallest, 19).violated != invariant
    assert JobCoordinator.submit.__qualname__ == "JobCoordinator.submit"


def test_shrinking_neither_cuts_a_mesh_apart_nor_makes_it_longer(monkeypatch: pytest.MonkeyPatch):
    """Shrink with a stub runner under which every scenario with at least three members fails."""
    tried: list[Scenario] = []

    def fails(scenario: Scenario, seed: int, folder: Path) -> SeedResult:
        tried.append(scenario)
        return SeedResult(seed, violated="" if len(scenario.members) < 3 else "an invariant")

    monkeypatch.setattr(shrinker, "run_scenario", fails)
    whole = next(
        s
        for s in (generate_scenario(seed).scenario for seed in range(40))
        if s.contacts and s.cables
    )
    smallest = Shrinker(whole, 1, "an invariant").run()
    assert {count_components(scenario) for scenario in tried} == {1}
    assert len(smallest.members) == 3 and smallest.timeline == smallest.jobs == ()
    kept = [whole.duration_ns]
    for scenario in tried:
        assert scenario.duration_ns <= kept[-1]
        kept += [scenario.duration_ns] if len(scenario.members) > 2 else []


def test_shrinking_keeps_only_the_error_of_a_truth_that_matters(monkeypatch: pytest.MonkeyPatch):
    def fails(scenario: Scenario, seed: int, folder: Path) -> SeedResult:
        return SeedResult(seed, violated="lost" if scenario.truth and scenario.truth.lost else "")

    whole = generate_scenario(12).scenario
    whole = msgspec.structs.replace(whole, truth=Truth(shift="9s", lost=0.3, clock_error="1s"))
    monkeypatch.setattr(shrinker, "run_scenario", fails)
    assert Shrinker(whole, 1, "lost").run().truth == Truth(lost=0.3)
    monkeypatch.setattr(shrinker, "run_scenario", lambda *_: SeedResult(1, violated="any"))
    assert Shrinker(whole, 1, "any").run().truth is msgspec.UNSET


@pytest.mark.long
def test_selected_seeds_are_those_whose_scenarios_have_passes_or_a_truth():
    drawn = [generate_scenario(seed) for seed in range(162, 183)]
    fleets = [each.seed for each in drawn if each.shape == "passes"]
    wrong = [each.seed for each in drawn if each.scenario.truth]
    both = [seed for seed in fleets if seed in wrong]
    assert both and fleets != both != wrong
    assert select_seeds(162, len(fleets), passes=True) == fleets
    assert select_seeds(162, len(wrong), truth=True) == wrong
    assert select_seeds(162, len(both), passes=True, truth=True) == both


def test_overloaded_seeds_offer_their_links_more_than_they_carry():
    assert select_seeds(39, 2, overload=True) == [39, 53]
    assert "overload" not in generate_scenario(40).faults
    drawn = generate_scenario(39)
    links = (*drawn.scenario.cables, *drawn.scenario.contacts)
    flows = drawn.scenario.packets[-drawn.faults["overload"] :]
    assert len(flows) >= 2
    fastest_bps = max(link.rate_bps for link in links)
    assert all(8 * flow.size_bytes * flow.rate_hz > 1.4 * fastest_bps for flow in flows)
    with pytest.raises(InputError, match="--passes or --overload"):
        select_seeds(0, 1, passes=True, overload=True)


@pytest.mark.parametrize(
    "options",
    [
        {"first": 2_000_000, "passes": True},
        {"first": 1_999_999, "truth": True},
        {"first": 1_000_000, "cluster": True},
        {"first": 999_999, "cluster": True},
        {"unattended": True, "versions": True},
    ],
)
def test_no_other_kind_of_seed_is_taken_from_the_unattended_ones(
    options: dict[str, int], monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("sim.cli.swarm.run_campaign", lambda *_: pytest.fail("it has run"))
    with pytest.raises(InputError, match="--unattended"):
        swarm(seeds=2, **options)


def test_shrinking_keeps_only_the_rate_that_matters(monkeypatch: pytest.MonkeyPatch):
    def slow_pairs(scenario: Scenario) -> set[tuple[str, str]]:
        return {each.between for each in (*scenario.cables, *scenario.contacts) if each.rate_bps}

    whole = generate_scenario(39).scenario
    pair = min(slow_pairs(whole))

    def fails(scenario: Scenario, seed: int, folder: Path) -> SeedResult:
        is_whole = len(scenario.members) == len(whole.members)
        return SeedResult(
            seed, violated="slow" if is_whole and pair in slow_pairs(scenario) else ""
        )

    monkeypatch.setattr(shrinker, "run_scenario", fails)
    assert slow_pairs(Shrinker(whole, 1, "slow").run()) == {pair} != slow_pairs(whole)


def test_a_shrunk_scenario_that_cannot_be_saved_is_printed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    monkeypatch.setattr("sim.cli.swarm.run_scenario", lambda *_: SeedResult(1, violated="one"))
    monkeypatch.setattr(Shrinker, "run", lambda self: self.scenario)
    result = CliRunner().invoke(app, ["shrink", "--out", str(tmp_path)])
    assert result.exit_code == 2 and "unwritable-file" in result.stderr
    assert to_toml(generate_scenario(1).scenario) in result.stdout


def test_a_scenario_without_a_member_names_it_nowhere():
    scenario = next(
        s for s in (generate_scenario(seed).scenario for seed in range(20)) if s.letters
    )
    gone = scenario.letters[0].pairs[0][0]
    left = without_member(scenario, gone)
    assert f'"{gone}"' not in msgspec.json.encode(left).decode()


def test_no_harm_is_done_after_liveness_begins():
    scenario = msgspec.structs.replace(generate_scenario(3).scenario, jobs=(), packets=())
    text = to_toml(scenario) + '\n[[timeline]]\nat = "61s"\ndo = "kill"\nnodes = "n0"\n'
    with pytest.raises(ScenarioError, match="must begin before liveness"):
        parse_scenario(text)


@pytest.mark.long
@pytest.mark.extended
def test_a_seed_alone_says_what_it_drew():
    result = CliRunner().invoke(
        app, ["swarm", "--seeds", "1", "--first-seed", "2", "--processes", "1"]
    )
    assert result.exit_code == 0, result.output
    assert 'name = "swarm-2"' in result.output
    assert "every invariant held" in result.output


@pytest.mark.long
def test_a_failing_seed_is_named_before_the_campaign_ends(monkeypatch):
    def run_one_and_stop(seeds, jobs):
        with MUTANTS["acknowledge-before-commit"].plant():
            yield run_seed(19)
        raise KeyboardInterrupt

    monkeypatch.setattr("sim.fuzz.campaign._run_all", run_one_and_stop)
    result = CliRunner().invoke(app, ["swarm"])
    assert result.exit_code == 130
    assert "seed 19 failed: an accepted job is on disk" in result.stderr


def test_the_report_ranks_seeds_by_cost_and_counts_no_repetition(monkeypatch):
    times = ((2, 30.0), (1, 1.0), (3, 2.0), (3, 2.5))
    results = [SeedResult(seed, events=9, shape="ring", cpu_s=cpu_s) for seed, cpu_s in times]
    monkeypatch.setattr("sim.fuzz.campaign._run_all", lambda seeds, jobs: results)
    text = CliRunner().invoke(app, ["swarm"]).stdout
    assert "33.0 s in all, median 2.0 s)\nseed 2  30.0 s, 9 events, ring\nseed 3" in text
    report = msgspec.json.decode(CliRunner().invoke(app, ["swarm", "--json"]).stdout)
    assert report["cpu_seconds"] == 33.0
    assert report["costs"][0] == {"seed": 1, "cpu_seconds": 1.0, "events": 9, "shape": "ring"}


def test_a_clock_set_back_runs_at_half_speed_until_it_is_there_again():
    clock = SkewedClock(since=100 * SECOND, offset_ns=-5 * SECOND, shown=100 * SECOND)
    for true_s, shown_s in ((102, 101), (110, 105), (112, 107)):
        assert clock.read(true_s * SECOND) == shown_s * SECOND
        assert clock.true_time_of(shown_s * SECOND) == true_s * SECOND


@pytest.mark.parametrize("ppm", [-20_000, -1, 0, 7, 20_000])
def test_a_drifting_clock_is_woken_when_it_shows_the_time(ppm: int):
    clock = SkewedClock(since=100 * SECOND, drift_ppm=ppm)
    for shown in range(100 * SECOND, 100 * SECOND + 10_000, 37):
        at = clock.true_time_of(shown)
        assert SkewedClock(clock.since, 0, ppm).read(at) >= shown


def test_a_short_drop_of_bandwidth_does_not_block_a_thin_link_for_an_hour():
    """In this seed, one heartbeat took 33 minutes at 0.08 bit/s."""
    scenario = generate_scenario(1967859).scenario
    (thin,) = [each.between for each in scenario.contacts if each.rate_bps == 4_000]
    drops = [each for each in scenario.timeline if getattr(each, "rate", 1) < 1]
    rates = {each.rate for each in drops if set(thin) & set(each.nodes)}
    assert rates == {0.5} and min(each.rate for each in drops) < 1e-3


def test_a_burst_loses_everything_for_a_second():
    noise = Impairment(burst=1.0)
    assert noise.drops((1, 1, 0, 1), 0)
    noise.burst = 0.0
    assert noise.drops((1, 1, 0, 2), SECOND - 1)
    assert not noise.drops((1, 1, 0, 3), SECOND)


def test_a_mangled_frame_differs():
    assert all(corrupted(b"abcdef", chance) != b"abcdef" for chance in range(1, 27))
