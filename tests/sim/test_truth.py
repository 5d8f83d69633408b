"""A scenario's `[truth]`: the true plan, the links that follow it, and its files and reports."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from pytest import approx

from meshd.orbits.contacts.plan import ContactColumns, ContactPlan, assemble, plan_from_contacts
from protocols.errors import InputError
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.engine.medium import Medium
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import summarize_run
from sim.report.map_data import map_data_of
from sim.report.run_folder import FinishedRun, read_run, topology_of, write_run
from sim.report.run_report import report_of
from sim.scenario.actions import Skew
from sim.scenario.draws import do_seeds_matter
from sim.scenario.errors import ScenarioError
from sim.scenario.files import EXPERIMENTS, ScenarioFile, parse_scenario, to_toml
from sim.scenario.overrides import with_overrides
from sim.scenario.schema import Truth
from sim.scenario.topology import build_topology
from sim.scenario.truth import clock_errors, true_plan
from sim.sweep.trial import run_trial, trials_of
from tests.sim.modes.drawn_traffic import scenario_with

PASSES = {
    "duration": "200s",
    "members": ["a", "b"],
    "mode": "full",
    "contacts": [
        {"between": ["a", "b"], "from": "0s", "to": "30s"},
        {"between": ["a", "b"], "from": "100s", "to": "160s"},
    ],
}
ORBITS = {"duration": "1s", "constellation": "D:20000:55:3/1/0"}


def plan_of(*windows: tuple[int, int], end: int = 1000) -> ContactPlan:
    rows = [(0, 1, begin * SECOND, finish * SECOND) for begin, finish in windows]
    return plan_from_contacts(["satellite", "ground"], rows, 1, (0, end * SECOND))


def windows_of(plan: ContactPlan) -> list[tuple[float, float]]:
    return [(begin / SECOND, finish / SECOND) for _, _, begin, finish, _ in plan.all_contacts()]


def many_passes(seed: int = 1, **keys: Any) -> list[tuple[float, float]]:
    """Return what becomes of 400 passes of 300 s, which begin at 1,000 s, 2,000 s and so on."""
    plan = plan_of(*((1000 * n, 1000 * n + 300) for n in range(1, 401)), end=500_000)
    return windows_of(true_plan(plan, Truth(**keys), seed))


def send(at: str) -> dict[str, Any]:
    return {"timeline": [{"do": "send", "from": "a", "to": "b", "at": at, "lifetime": "150s"}]}


def run(keys: dict[str, Any], driver: Any = "heap") -> Outcome:
    return run_experiment(ScenarioFile(Path("x.toml"), "\n", scenario_with(keys)), driver, 1)


# --- the true plan ------------------------------------------------------------------------------


def test_fixed_errors_move_every_edge_but_those_of_the_window():
    plan = plan_of((0, 100), (200, 300), (400, 424), (900, 1000))
    true = true_plan(plan, Truth(late_start="20s", early_end="5s", rate=0.25), 1)
    assert windows_of(true) == [(0, 95), (220, 295), (920, 1000)]
    assert set(true.rate_bps) == set(true.back_bps) == {2.5e9}
    assert true.digest != plan.digest


def test_a_shift_moves_whole_passes_both_ways_and_scales_with_its_limit():
    wide, narrow = (many_passes(shift=limit) for limit in ("60s", "30s"))
    assert [finish - begin for begin, finish in wide] == approx([300] * 400)
    moves = [begin - 1000 * n for n, (begin, _) in enumerate(wide, 1)]
    assert -60 <= min(moves) < -55 and 55 < max(moves) <= 60
    halves = [begin - 1000 * n for n, (begin, _) in enumerate(narrow, 1)]
    assert halves == approx([move / 2 for move in moves], abs=0.001)
    assert wide == many_passes(shift="60s") != many_passes(2, shift="60s")


def test_jitter_moves_starts_and_ends_independently():
    lengths = [finish - begin for begin, finish in many_passes(jitter="10s")]
    assert 280 <= min(lengths) < 285 and 315 < max(lengths) <= 320


def test_a_higher_loss_loses_the_same_passes_and_more():
    few, many = (set(many_passes(lost=lost)) for lost in (0.1, 0.3))
    assert many < few
    assert (len(few), len(many)) == approx((360, 280), abs=27)  # Three standard deviations.


def test_an_interruption_takes_its_duration_out_of_a_pass():
    parts = many_passes(interrupted=1.0, interruption="40s")
    for n, (first, second) in enumerate(zip(parts[::2], parts[1::2], strict=True), 1):
        assert (first[0], second[0] - first[1], second[1]) == approx((1000 * n, 40, 1000 * n + 300))
    assert many_passes(interrupted=1.0, interruption="300s") == []


def test_passes_that_move_into_each_other_are_joined():
    plan = plan_of(*((100 * n, 100 * n + 99) for n in range(1, 9)))
    windows = windows_of(true_plan(plan, Truth(shift="40s"), 1))
    edges = [edge for window in windows for edge in window]
    assert len(windows) < 8 and edges == sorted(edges)


def test_the_steps_of_a_changing_rate_are_one_pass():
    plan = plan_of((100, 110), (110, 200), (200, 300))
    rates = plan.rate_bps * [0.1, 1, 0.1]
    columns = ContactColumns(plan.a, plan.b, plan.begin, plan.finish, rates)
    stepped = assemble(plan.header, columns, None, plan.light_time_ns)
    true = true_plan(stepped, Truth(late_start="20s", early_end="5s"), 1)
    assert windows_of(true) == [(120, 200), (200, 295)]
    assert list(true.rate_bps) == [10e9, 1e9]


def test_other_nodes_and_terrestrial_links_keep_their_contacts():
    rows = [(0, 1, 0, 9), (0, 2, 0, 9), (2, 3, 0, 9)]
    plan = plan_from_contacts(["satellite", "satellite", "ground", "ground"], rows, 1)
    assert true_plan(plan, Truth(lost=1.0, nodes="n2"), 1).open_at(0) == [(0, 1), (2, 3)]


# --- runs ---------------------------------------------------------------------------------------


def test_a_truth_without_errors_changes_nothing():
    keys = PASSES | send("50s")
    assert run(keys | {"truth": {}}).trace_hash == run(keys).trace_hash


@pytest.mark.long
@pytest.mark.parametrize(
    ("driver", "mode"),
    [("heap", "full"), ("heap", "packets"), pytest.param("full", "full", marks=pytest.mark.long)],
)
def test_a_packet_waits_for_the_true_start_of_a_pass(driver, mode):
    keys = PASSES | send("50s") | {"mode": mode}

    def arrival_s(**truth: Any) -> float:
        outcome = run(keys | {"truth": {"late_start": "15s", **truth}}, driver)
        return (outcome.packets[0].arrived_at - outcome.start) / SECOND

    assert arrival_s(known=True) == approx(115.1, abs=0.1)  # The handshake takes 18 times 5 ms.
    assert 116 < arrival_s() < 160  # A dial into the void has to time out first.


def test_an_early_end_looks_like_a_cut_to_the_nodes():
    cut = {"do": "cut", "between": ["a", "b"], "for": "21s"}
    outcomes = (
        run(PASSES | {"truth": {"early_end": "20s"}}),
        run(PASSES | {"timeline": [cut | {"at": "10s"}, cut | {"at": "140s"}]}),
    )
    early, with_cuts = ({k: v for k, v in o.counters.items() if "note." in k} for o in outcomes)
    assert early == with_cuts and early["note.link-failed"]
    assert "note.node-suspected" not in early


def test_a_packet_that_is_sent_into_an_unexpected_end_arrives_in_the_next_pass():
    outcome = run(PASSES | send("20100ms") | {"truth": {"early_end": "10s"}})
    assert (outcome.packets[0].arrived_at - outcome.start) / SECOND == approx(100.1, abs=0.1)


@pytest.mark.parametrize("true_end_s", [20, 40])
def test_nodes_are_held_to_the_end_that_their_own_plan_gives(true_end_s):
    medium = Medium(1, plan_of((0, 30)), 0.0, truth=plan_of((0, true_end_s)))
    for end in (0, 1):
        medium.set_site(end, end)
    channel = medium.channel_between(0, 1, 0)
    assert channel.finish == true_end_s * SECOND
    assert channel.is_expected_at(30 * SECOND - 1) and not channel.is_expected_at(30 * SECOND)


@pytest.mark.parametrize(
    ("keys", "driver", "message"),
    [
        (PASSES | {"truth": {"shift": "soon"}}, "heap", "not a duration.*truth.shift"),
        (PASSES | {"truth": {"shfit": "1s"}}, "heap", "unknown key 'truth.shfit'.*shift"),
        (PASSES | {"truth": {"lost": 1.0, "nodes": "c"}}, "heap", "truth.nodes"),
        (PASSES | {"truth": {}, "contacts": []}, "heap", "cables have none"),
        (PASSES | {"truth": {}, "mode": "paths"}, "heap", 'set mode = "packets"'),
        (
            {"duration": "9m", "catalog": "x.tle", "truth": {"catalog": "y.tle"}}
            | {"liveness": {"at": "1s"}},
            "heap",
            "needs all faults to end",
        ),
        (PASSES | {"truth": {}}, "real", "use the heap or the full driver"),
        (ORBITS | {"truth": {"catalog": "x.tle"}}, "heap", "needs `catalog`"),
        (ORBITS | {"truth": {}, "link": {"isl": "lattice"}}, "heap", "nodes of a lattice"),
    ],
)
def test_a_truth_that_cannot_work_is_refused(keys, driver, message):
    with pytest.raises(ScenarioError, match=message):
        run(keys, driver)


def test_errors_end_with_the_faults_of_a_scenario_that_checks_liveness():
    plan = plan_of((100, 200), (300, 400), (500, 600))
    true = true_plan(plan, Truth(late_start="20s"), 1, until=350 * SECOND)
    assert windows_of(true) == [(120, 200), (300, 400), (500, 600)]
    liveness = {"at": "90s", "within": "50s"}
    outcome = run(PASSES | send("1s") | {"truth": {"lost": 1.0}, "liveness": liveness})
    assert outcome.packets[0].arrived_at - outcome.packets[0].sent_at > 99 * SECOND


def test_overrides_add_a_truth_and_only_random_errors_make_seeds_matter():
    plain = scenario_with(PASSES | {"packets": [{"count": 1, "pairs": [["a", "b"]]}]})
    assert "truth" not in to_toml(plain)
    for key, value, matters in (
        ("late_start", "5s", False),
        ("lost", "1", False),
        ("lost", "0.1", True),
        ("shift", "5s", True),
        ("jitter", "5s", True),
        ("interrupted", "1", True),
    ):
        changed = with_overrides(plain, [(f"truth.{key}", value)])
        assert do_seeds_matter(changed) == matters
        assert parse_scenario(to_toml(changed)) == changed


def saved(document: ScenarioFile, folder: Path) -> Outcome:
    outcome = run_experiment(document, "heap", 1)
    chart = map_data_of(build_topology(document.scenario, document.folder), outcome.start)
    result = summarize_run(document.scenario, outcome, 0.0)
    write_run(folder, FinishedRun(document, (), result, outcome, chart))
    return outcome


@pytest.mark.long
@pytest.mark.extended
def test_a_run_folder_has_predicted_and_actual_contacts(tmp_path):
    job = {"from": "a", "to": "a", "at": "1s", "shards": 1, "estimate_s": 1}
    scenario = scenario_with(PASSES | {"truth": {"late_start": "15s"}, "jobs": [job]})
    saved(ScenarioFile(tmp_path / "x.toml", "\n", scenario), tmp_path / "run")
    assert (tmp_path / "run/contacts.csv").read_text().split() == [
        "a,b,kind,from_s,to_s",
        *('"a","b","predicted",0.0,30.0', '"a","b","predicted",100.0,160.0'),
        *('"a","b","actual",0.0,30.0', '"a","b","actual",115.0,160.0'),
    ]
    page = report_of(read_run(tmp_path / "run"))
    row = page.partition("all pairs")[2].partition("</tr>")[0]
    cells = [int(cell.rpartition(">")[2]) for cell in row.split("</td>")[1:-1]]
    assert cells == [2, 2, 90, 75, 75]
    assert "Predicted and actual contacts" in page and "Repeated work: 0 runs" in page


# --- a later catalogue --------------------------------------------------------------------------

CATALOGUED = """name = "later"
question = "q?"
method = "m"
expectation = "e"
duration = "2h"
epoch = "2025-09-23T12:00:00Z"
catalog = "old/sky.tle"
stations = ["Svalbard=78.2,15.4"]
link = { isl = "none" }
truth = { catalog = "new/sky.tle" }
"""


def ahead(line: str, degrees: float) -> str:
    """Return the second line of a TLE with a larger mean anomaly, and its checksum."""
    text = f"{line[:43]}{(float(line[43:51]) + degrees) % 360:8.4f}{line[51:68]}"
    return text + str(sum(int(c) if c.isdigit() else c == "-" for c in text) % 10)


@pytest.fixture
def catalogued(tmp_path: Path) -> ScenarioFile:
    """A scenario of two satellites. In truth, the first is 3 degrees ahead in its orbit."""
    lines = (EXPERIMENTS / "oneweb-2025-09-23.tle").read_text().splitlines()[:9]
    later = [*lines[3:], *lines[:2], ahead(lines[2], 3)]
    for name, text in (("old", lines[:6]), ("new", later)):
        (tmp_path / "in" / name).mkdir(parents=True)
        (tmp_path / "in" / name / "sky.tle").write_text("\n".join(text) + "\n")
    (tmp_path / "in/later.toml").write_text(CATALOGUED)
    return open_scenario(str(tmp_path / "in/later.toml"))


@pytest.mark.long
def test_a_later_catalogue_moves_passes_and_has_no_age_margin(catalogued):
    topology = build_topology(catalogued.scenario, catalogued.folder)
    exact = with_overrides(catalogued.scenario, [("link.age_margin", "false")])
    unaged = build_topology(exact, catalogued.folder).plan
    moved, same = ((site, 2) for site in (0, 1))
    true, old = (plan.intervals_by_pair() for plan in (topology.later, unaged))
    assert true[same] == old[same] != topology.plan.intervals_by_pair()[same]
    # Three degrees of an orbit of 109.4 minutes take 54.7 s.
    assert (sum(old[moved][1]) - sum(true[moved][1])) / 2 / SECOND == approx(54.7, abs=2)


@pytest.mark.long
def test_sweeps_and_run_folders_keep_the_later_catalogue(catalogued, tmp_path):
    (trial,) = trials_of(catalogued, [], "heap", [1])
    outcome = saved(catalogued, tmp_path / "run")
    shutil.rmtree(catalogued.folder)
    assert run_trial(trial).outcome.contacts == outcome.contacts
    again = run_experiment(open_scenario(str(tmp_path / "run/repeat.toml")), "heap", 1)
    assert (again.trace_hash, again.contacts) == (outcome.trace_hash, outcome.contacts)
    stored = read_run(tmp_path / "run")
    assert topology_of(stored).later is not None
    shutil.copy(tmp_path / "run/catalog/sky.tle", tmp_path / "run/true-catalog")
    with pytest.raises(InputError, match=r"new/sky\.tle has changed"):
        topology_of(stored)


@pytest.mark.long
def test_a_later_catalogue_must_have_every_satellite(catalogued):
    swapped = [("catalog", "new/sky.tle"), ("truth.catalog", "old/sky.tle")]
    with pytest.raises(ScenarioError, match="lacks 1 of the 3 satellites"):
        build_topology(with_overrides(catalogued.scenario, swapped), catalogued.folder)


# --- clocks -------------------------------------------------------------------------------------


def test_the_furthest_two_clocks_differ_by_the_whole_error_and_the_seed_chooses_them():
    errors = [clock_errors("abcd", Truth(clock_error="60s"), seed) for seed in range(20)]
    assert {(min(each.values()), max(each.values())) for each in errors} == {(0, 60 * SECOND)}
    assert {max(each, key=each.__getitem__) for each in errors} == set("abcd")


def test_a_skew_adds_to_the_clock_error_and_a_long_step_back_restarts_the_node():
    scenario = scenario_with(
        {"duration": "300s", "members": ["a", "b"], "truth": {"clock_error": "20s"}}
    )
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    host = max(world.hosts.values(), key=lambda each: each.local_time(world.now))
    seen = []
    for by in ("100s", "40s", "40s", "-21s"):
        world.injector.table[Skew](Skew(nodes=(host.name,), by=by))
        world.run_for(60 * SECOND)
        seen.append(((host.local_time(world.now) - world.now) / SECOND, host.incarnation))
    # A step back of 60 s takes 120 s at half speed. A crash and a start each count once.
    assert seen == [(120, 1), (90, 1), (60, 1), (-1, 3)]
