"""Tests `meshsim transfer` against networkx's maximum flow over time and the simulated daemons."""

import csv
import math
import random
from collections import defaultdict
from collections.abc import Callable
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import networkx
import pytest

from meshd.host.offline import OfflineSource
from protocols.transfer_budget import TransferBudget
from protocols.types import SECOND
from sim.report.study_folder import Findings
from sim.research.study import Study
from sim.research.transfer import open_transfer, plan_transfer, planner
from tests.bench.simulated_transfers import side_by_side, simulated_s

TB = 10**12
"""Bytes in a terabyte."""

CITIES = ("London", "Sydney")
"""The usual ends of a transfer."""

LATTICE = OfflineSource("D:900:53:288/12/1", link=["isl=lattice"])
"""A small lattice."""


def write_plan(folder: Path, contacts: list[tuple[int, ...]], light_s: float = 0.01) -> str:
    """Write an ION plan of (a, b, begin in s, finish in s, bytes per second), both ways."""
    lines = [
        f"a contact +{begin} +{finish} {x} {y} {rate}\na range +{begin} +{finish} {x} {y} {light_s}"
        for a, b, begin, finish, rate in contacts
        for x, y in ((a, b), (b, a))
    ]
    (folder / "plan.ion").write_text("\n".join(lines) + "\n")
    return str(folder / "plan.ion")


def most_bytes(study: Study, seconds: float, paths: int = 16) -> float:
    """Return the maximum flow over time, by networkx on the time-expanded graph."""
    end = study.start + round(seconds * SECOND)
    plan = study.plan_over(study.start, end)
    source, target = map(plan.index_of, study.places)
    times = {at for row in plan.all_contacts() for at in row[2:4] if study.start < at < end}
    graph = networkx.DiGraph()
    for step, (begin, finish) in enumerate(pairwise([study.start, *sorted(times), end])):
        sizes: dict[int, list[int]] = defaultdict(list)
        for row in plan.open_rows(begin):
            size = int(plan.rate_bps[row]) * (finish - begin) // (8 * SECOND)
            for a, b in ((plan.a[row], plan.b[row]), (plan.b[row], plan.a[row])):
                sizes[a].append(size)
                if b != source and a != target:
                    graph.add_edge((a, step), (b, step), capacity=size)
        graph.add_edge("in", (source, step), capacity=sum(sorted(sizes[source])[-paths:]))
        graph.add_edge((target, step), "out", capacity=sum(sorted(sizes[target])[-paths:]))
        for site in set(range(plan.n_sites)) - {source, target}:
            graph.add_edge((site, step), (site, step + 1))
    return float(networkx.maximum_flow_value(graph, "in", "out"))


def check_schedule(study: Study, findings: Findings) -> None:
    """Check that legs use only open links within their rates, and send only data that is there."""
    summary = findings.summary
    table = findings.tables["legs"]
    columns = (table[name] for name in ("begin_s", "finish_s", "rate_gbps", "path"))
    legs = [(*row, path.split(" > ")) for *row, path in zip(*columns, strict=True)]
    end = study.start + math.ceil(summary["duration_s"]) * SECOND
    links: Any = (
        study.context.lattice() if study.context.is_lattice else study.plan_over(study.start, end)
    )

    def rate_gbps(a: str, b: str, at_s: float) -> float:
        sites = links.index_of(a), links.index_of(b)
        at = study.start + round(at_s * SECOND)
        if study.context.is_lattice:
            return links.rate_bps(*sites) / 1e9 * (links.path_until(sites, at, at + 1) > at)
        contact = links.open_contact(*sites, at)
        return contact.rate_bps / 1e9 if contact else 0.0

    held: dict[str, float] = defaultdict(float, {summary["from"]: summary["size_bytes"]})
    slack = 1e-6 * summary["size_bytes"] + 100
    for begin, finish in pairwise(sorted({at for leg in legs for at in leg[:2]})):
        active = [leg[2:] for leg in legs if leg[0] <= begin < leg[1]]
        loads: dict[tuple[str, str], float] = defaultdict(float)
        for gbps, path in active:
            held[path[0]] -= gbps * 1e9 / 8 * (finish - begin)
            held[path[-1]] += gbps * 1e9 / 8 * (finish - begin)
            for link in pairwise(path):
                loads[link] += gbps
        for link, load in loads.items() if finish - begin > 1e-5 else ():
            rates = (rate_gbps(*link, at) for at in (begin + 1e-6, finish - 1e-6))
            assert load <= 1.0001 * min(rates), (link, begin)
        assert min(held.values()) > -slack
        assert sum(path[0] == summary["from"] for _, path in active) <= summary["paths"]
        assert sum(path[-1] == summary["to"] for _, path in active) <= summary["paths"]
    assert held[summary["to"]] == pytest.approx(summary["size_bytes"], abs=slack)
    assert max(table["finish_s"]) == pytest.approx(summary["duration_s"])


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 40))]
)
def test_random_plans_end_as_early_as_the_maximum_flow_over_time(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    contacts = [(1, 3, 0, 9, 10**6), (2, 3, 590, 600, 10**6)]
    for a, b in combinations(range(1, 8), 2):
        edges = sorted(rng.sample(range(10, 590), 2 * rng.randrange(3)))
        periods = zip(edges[::2], edges[1::2], strict=True)
        contacts += [(a, b, *period, rng.choice([1, 2, 10]) * 10**6) for period in periods]
    study = open_transfer(OfflineSource(plan=write_plan(tmp_path, contacts)), ("1", "2"))
    size = round(most_bytes(study, 600) * rng.choice([0.01, 0.3, 0.8, 1]))
    findings = plan_transfer(study, size)
    check_schedule(study, findings)
    summary = findings.summary
    assert most_bytes(study, 0.998 * summary["duration_s"]) < size
    assert most_bytes(study, 0.9999 * summary["optimum"]["duration_s"]) < size
    assert summary["optimum"]["share"] > 0.998


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    ("constellation", "rules", "ends", "size_tb", "paths"),
    [
        ("iridium", [], CITIES, 3, 16),
        ("iridium", [], ("Oslo", "Lagos"), 1, 1),
        ("iridium", ["isl_rate_bps=4e9"], ("Oslo", "Lima"), 1, 16),
        ("iridium", [], ("iridium-1-1", "iridium-4-6"), 40, 16),
        ("iridium", [], ("Tokyo", "iridium-2-2"), 1, 2),
        ("D:1200:55:40/5/1", [], CITIES, 2, 16),
    ],
)
def test_greedy_schedules_reach_95_percent_of_the_optimum(
    monkeypatch: pytest.MonkeyPatch,
    constellation: str,
    rules: list[str],
    ends: tuple[str, str],
    size_tb: int,
    paths: int,
) -> None:
    """The linear program is turned off, as it is for large constellations."""
    monkeypatch.setattr(planner, "PROGRAM_SITES_MAX", 0)
    study = open_transfer(OfflineSource(constellation, link=rules), ends)
    findings = plan_transfer(study, size_tb * TB, paths)
    check_schedule(study, findings)
    summary = findings.summary
    assert summary["optimum"]["method"] == "bound"
    assert most_bytes(study, 0.95 * summary["duration_s"], paths) < size_tb * TB
    assert most_bytes(study, 0.999 * summary["optimum"]["duration_s"], paths) < size_tb * TB


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("ends", [CITIES, ("@5", "@150"), ("@5", "Tokyo")])
def test_schedules_on_a_lattice_use_only_its_links(ends: tuple[str, str]) -> None:
    names = open_transfer(LATTICE, CITIES).sky.names
    source, target = (names[int(end[1:])] if end[0] == "@" else end for end in ends)
    study = open_transfer(LATTICE, (source, target))
    findings = plan_transfer(study, 2 * TB)
    check_schedule(study, findings)
    assert findings.summary["optimum"]["share"] > 0.9


@pytest.mark.long
@pytest.mark.extended
def test_extrapolation_is_marked_and_close_to_the_whole_schedule() -> None:
    study = open_transfer(OfflineSource("iridium"), CITIES)
    whole = plan_transfer(study, 100 * TB).summary
    cut = plan_transfer(study, 100 * TB, work_us=0.5e6).summary
    assert cut["planned_share"] < 0.5 < whole["planned_share"] == 1
    assert cut["duration_s"] == pytest.approx(whole["duration_s"], rel=0.05)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(("mbps", "light_ms"), [([40] * 4, 10), ([10_000] * 2, 25)])
def test_the_daemons_estimate_is_a_little_faster_than_simulated_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mbps: list[int], light_ms: int
) -> None:
    """The first case is limited by three paths, and the second by the request window of 64 MiB."""
    monkeypatch.setattr("sim.research.transfer.planner.budget_of_ends", lambda _: TransferBudget())
    contacts = [
        (end, relay, 0, 600, rate * 125_000) for relay, rate in enumerate(mbps, 3) for end in (1, 2)
    ]
    plan = write_plan(tmp_path, contacts, light_ms / 1e3)
    size = 60 * 10**6 if mbps[0] < 100 else 150 * 10**6
    summary = plan_transfer(open_transfer(OfflineSource(plan=plan), ("1", "2")), size).summary
    slow_start_s = 8 * 4 * light_ms / 1e3
    measured_s = simulated_s(side_by_side(mbps, light_ms), size)
    assert 0.85 * (measured_s - slow_start_s) < summary["daemons"]["duration_s"] < measured_s


@pytest.mark.long
def test_the_daemons_estimate_has_the_window_that_their_links_give_them(tmp_path: Path) -> None:
    """At 4 Gbit/s and 50 ms, a daemon has 512 MiB, which it can request once in each 100 ms."""
    contacts = [(end, 3, 0, 600, 12_500_000_000) for end in (1, 2)]
    study = open_transfer(OfflineSource(plan=write_plan(tmp_path, contacts, 0.025)), ("1", "2"))
    daemons = plan_transfer(study, TB).summary["daemons"]
    assert daemons["window_bytes"] == 512 << 20
    assert daemons["duration_s"] == pytest.approx(0.1 * TB / (512 << 20), rel=0.05)


FERRY = [(1, 3, 0, 100, 10**6), (3, 4, 200, 250, 10**6), (4, 2, 300, 400, 2 * 10**6)]
"""Contacts in which two relays carry at most 50 MB, and no path is ever up from end to end."""


def test_relays_carry_data_that_daemons_could_not_fetch(
    meshsim: Callable[..., Any], tmp_path: Path
) -> None:
    plan = write_plan(tmp_path, FERRY)
    summary = meshsim("transfer", "1", "2", "--size", "40MB", "--plan", plan, "--out", "out")
    assert summary["duration_s"] == pytest.approx(320)
    assert summary["optimum"]["method"] == "linear-program"
    assert summary["stored_max_bytes"] == pytest.approx(40e6)
    assert summary["daemons"]["duration_s"] is None
    with (tmp_path / "out" / "legs.csv").open() as file:
        assert [int(row["bytes"]) for row in csv.DictReader(file)] == [40 * 10**6] * 3


@pytest.mark.long
@pytest.mark.parametrize(
    ("contacts", "paths", "kind", "site"),
    [
        ([(1, 3, 0, 99, 100), (2, 3, 0, 99, 900)], 16, "links", "1"),
        ([(1, 3, 0, 99, 900), (2, 3, 0, 5, 100), (2, 3, 90, 99, 100)], 16, "contacts", "2"),
        ([(a, b, 0, 99, 100 * 9 ** (a % 2)) for a in (1, 2) for b in (3, 4)], 1, "paths", "2"),
        ([(1, 3, 0, 99, 900), (3, 4, 0, 99, 100), (2, 4, 0, 99, 900)], 16, "network", None),
    ],
)
def test_the_limit_is_named(
    tmp_path: Path, contacts: list[tuple[int, ...]], paths: int, kind: str, site: str | None
) -> None:
    study = open_transfer(OfflineSource(plan=write_plan(tmp_path, contacts)), ("1", "2"))
    limit = plan_transfer(study, 1000, paths).summary["limit"]
    assert (limit["kind"], limit["site"]) == (kind, site)


@pytest.mark.parametrize(
    ("words", "light_s", "message"),
    [
        ("1 2 --size 1PB", 0, "only 50 MB of 1 PB"),
        ("1 2 --size 1Pb", 0, "not a valid size"),
        ("1 2 --paths 17", 0, "between 1 and 16"),
        ("1 2 --rate 1Gbps", 0, "both set link rates"),
        ("1 1", 0, "two different ends"),
        ("1 2", 3, "light times above 2 s"),
    ],
)
def test_what_cannot_be_planned_is_refused(
    meshsim: Callable[..., Any], tmp_path: Path, words: str, light_s: int, message: str
) -> None:
    plan = write_plan(tmp_path, FERRY, light_s)
    assert message in meshsim("transfer", *words.split(), "--plan", plan, code=2)


@pytest.mark.long
def test_the_default_is_the_filed_fleet_and_southern_coordinates_are_arguments(
    meshsim: Callable[..., Any],
) -> None:
    summary = meshsim("transfer", "-33.9,18.4", "Lima", "--size", "1GB", "--rate", "1Gbps")
    assert (summary["sky"], summary["link_policy"]) == ("spacex-odc", "lattice")
    assert summary["duration_s"] == pytest.approx(8 / 16)
    assert summary["daemons"]["duration_s"] >= 8


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("constellation", ["spacex-odc", "starcloud", "suncatcher"])
def test_a_petabyte_crosses_each_filed_fleet(constellation: str) -> None:
    summary = plan_transfer(open_transfer(OfflineSource(constellation), CITIES), 10**15).summary
    assert summary["optimum"]["share"] > 0.95
    assert summary["mean_gbps"] <= 16 * 10
