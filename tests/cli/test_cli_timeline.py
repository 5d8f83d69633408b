"""Tests `meshd route` with timelines, disjoint paths, explanations, plots and contact plans."""

import csv
import signal
import subprocess
from pathlib import Path

import psutil
import pytest

from meshd.cli.route import print_alternatives
from tests import patience
from tests.cli.conftest import MESHD, meshd
from tests.patience import until

AT = ("--at", "2026-01-01T00:00:00Z")
"""The option that fixes the departure time of a route."""

KUIPER = ("--constellation", "hypatia:kuiper_630")
"""The option that selects Hypatia's Kuiper constellation."""

PLAN = """\
a contact +0 +3600 1 2 100000
a contact +0 +3600 2 1 100000
a range +0 +3600 1 2 0.013
a contact +60 +120 2 3 1000
a contact +60 +120 3 2 1000
a range +0 +120 2 3 1.5
"""
"""An ION contact plan in which node 3 is reachable only during the second minute."""


@pytest.fixture
def plan_file(tmp_path: Path) -> str:
    path = tmp_path / "plan.ionrc"
    path.write_text(PLAN)
    return str(path)


@pytest.mark.long
def test_a_timeline_has_the_documented_fields() -> None:
    run = meshd(
        "route", "Manila", "Dalian", *KUIPER, "--timeline", "200s", "--step", "100ms", "--json"
    )
    answer = run.json
    assert (run.code, run.err) == (0, "")
    assert [(row["at_s"], "-".join(map(str, row["path"]))) for row in answer["changes"]] == [
        (0.0, "1173-184-183-217-1241"),
        (18.0, "1173-218-217-1241"),
        (27.6, "1173-648-649-650-616-1241"),
        (74.3, "1173-218-217-216-250-1241"),
        (125.9, "1173-647-648-649-650-616-1241"),
        (128.7, "1173-647-648-649-615-1241"),
    ]
    assert answer["at"] == "2000-01-01T00:00:00.000Z"
    assert answer["changes"][0]["rtt_ms"] == pytest.approx(29.423138, abs=1e-3)
    rtts = [answer[f"rtt_{which}_ms"] for which in ("min", "max", "mean")]
    assert rtts == pytest.approx([25.2298, 48.1651, 40.1438], abs=1e-3)
    assert answer["unreachable"] == []
    assert answer["path_changes"] == 5


@pytest.mark.long
@pytest.mark.parametrize("step", [(), ("--step", "60s")])
def test_table_summary_and_figure_agree(step: tuple[str, ...], tmp_path: Path) -> None:
    figure = tmp_path / "rtt.svg"
    words = ("Manila", "Dalian", *KUIPER, "--timeline", "170s", "--plot", str(figure))
    answer = meshd("route", *words, *step, "--json").json
    rtts = [row[key] for row in answer["changes"] for key in ("rtt_ms", "rtt_end_ms")]
    assert answer["rtt_min_ms"] <= min(rtts) and answer["rtt_max_ms"] >= max(rtts)
    assert answer["path_changes"] == (2 if step else 5)
    assert f"{answer['path_changes']} path changes in 170 seconds" in figure.read_text()


@pytest.mark.long
def test_several_pairs_and_skies_share_one_table_and_one_figure(tmp_path: Path) -> None:
    figure = tmp_path / "rtt.svg"
    skies = ("iridium", "D:4000:60:24/4/1")
    places = ("London", "Sydney", "Paris", "Tokyo")
    span = (*AT, "--timeline", "30s")
    options = (f"--constellation={sky}" for sky in skies)
    run = meshd("route", *places, *options, *span, "--step", "10s", "--csv", "--plot", str(figure))
    rows = list(csv.DictReader(run.out.splitlines()))
    assert [(row["sky"], row["from"], row["after_s"]) for row in rows] == [
        (sky, source, after)
        for sky in skies
        for source in places[::2]
        for after in ("0.0", "10.0", "20.0")
    ]
    alone = meshd("route", "Paris", "Tokyo", "--constellation", "iridium", *AT, "--json").json
    assert float(rows[3]["rtt_ms"]) == pytest.approx(alone["rtt_ms"], abs=1e-3)
    assert rows[3]["path"] == " > ".join(alone["path"])
    assert all(f"Paris to Tokyo, {sky}" in figure.read_text() for sky in skies)
    assert "Tokyo has no partner" in meshd("route", "London", "Sydney", "Tokyo").err


@pytest.mark.long
def test_an_export_of_a_preset_has_the_named_stations_alone(tmp_path: Path) -> None:
    options = ("--stations", "Manila,Esrange=67.88,21.07", "--for", "1s", "--step", "1s")
    assert meshd("export", "hypatia", *KUIPER, *options, "-o", str(tmp_path / "x")).code == 0
    lines = (tmp_path / "x/ground_stations.basic.txt").read_text().splitlines()
    assert [line.split(",")[:2] for line in lines] == [["0", "Manila"], ["1", "Esrange"]]


@pytest.mark.long
def test_intervals_without_a_path_are_listed() -> None:
    ends = ("1174", "St Petersburg")
    answer = meshd("route", *ends, *KUIPER, "--timeline", "200s", "--step", "100ms", "--json").json
    assert answer["unreachable"] == [{"from_s": 155.4, "until_s": 165.1}]
    assert answer["unreachable_s"] == pytest.approx(9.7)
    (dark,) = [row for row in answer["changes"] if not row["path"]]
    assert (dark["at_s"], dark["rtt_ms"]) == (155.4, None)
    assert "ended: out of range" in dark["why"]


@pytest.mark.long
def test_without_a_step_a_table_lists_exact_changes() -> None:
    run = meshd("route", "Manila", "Dalian", *KUIPER, "--timeline", "60s")
    assert run.code == 0
    lines = run.out.splitlines()
    assert lines[0].split()[:3] == ["FROM", "FOR", "ROUND"]
    assert [line.split()[0] for line in lines[1:4]] == ["+0.000", "+17.921", "+27.518"]
    assert "Manila - Kuiper-630 218 began" in lines[2]
    assert "out of range: 1260.0 km from Dalian, at most 1260.0" in lines[3]


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("suffix", ["png", "svg", "pdf"])
def test_a_figure_is_drawn(tmp_path: Path, suffix: str) -> None:
    figure = tmp_path / f"rtt.{suffix}"
    ends = ("Rio", "St Petersburg")
    run = meshd("route", *ends, *KUIPER, "--timeline", "200s", "--plot", str(figure), "--json")
    assert run.json["plot"] == str(figure)
    head = {"png": b"\x89PNG", "svg": b"<?xml", "pdf": b"%PDF"}[suffix]
    assert figure.read_bytes().startswith(head)
    assert figure.stat().st_size > 8_000


@pytest.mark.long
def test_a_stable_path_reports_its_extra_delay() -> None:
    span = ("--timeline", "5m", "--by", "stable", "--stay", "5")
    answer = meshd(
        "route", "Paris", "Luanda", "--constellation", "hypatia:starlink_550", *span, "--json"
    ).json
    comparison = answer["against_best"]
    assert (answer["by"], answer["stay_percent"]) == ("stable", 5.0)
    assert comparison["changes"] == answer["path_changes"] < comparison["changes_best"]
    assert 0 < comparison["mean_extra_ms"] <= comparison["most_extra_ms"] < 0.05 * 120


@pytest.mark.long
@pytest.mark.parametrize("by", ["hops", "energy"])
def test_other_objectives(by: str) -> None:
    ends = ("route", "London", "New York", "--constellation", "starlink-1", *AT, "--json")
    quick = meshd(*ends).json
    other = meshd(*ends, "--by", by).json
    assert other["by"] == by
    assert other["rtt_ms"] >= quick["rtt_ms"]
    assert by != "hops" or other["hops"] <= quick["hops"]


@pytest.mark.long
def test_alternatives_and_explanation() -> None:
    ends = ("London", "New York", "--constellation", "starlink-1", *AT)
    run = meshd("route", *ends, "--paths", "3", "--explain", "--json")
    paths = [row["path"] for row in run.json["alternatives"]]
    assert len(paths) == 3
    assert len({site for path in paths for site in path[1:-1]}) == sum(len(p) - 2 for p in paths)
    explanation = run.json["explain"]
    assert len(explanation["contacts"]) == run.json["hops"]
    assert explanation["next_best"]["longer_ms"] > 0
    assert all(cut["why_not"] and cut["saves_ms"] > 0 for cut in explanation["shortcuts"])
    text = meshd("route", *ends, "--paths", "2", "--disjoint", "links", "--explain")
    assert "2 paths that share no link" in text.err
    text = text.out
    assert "ends first" in text and "next best" in text and "not used" in text


def test_alternatives_that_cannot_back_up_the_path_are_marked(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The best disjoint set may lack the best path, and may be smaller than requested."""
    row = {"names": ["a", "c", "b"], "rtt_ms": 2.0, "hops": 2, "energy_hops": 2.0}
    answer = {"path": ["a", "b"], "disjoint": "nodes", "alternatives": [row]}
    print_alternatives(answer, 2)
    errors = capsys.readouterr().err
    assert "1 of 2 paths: no more exist that share no satellite" in errors
    assert "no backups for it" in errors
    print_alternatives({**answer, "path": row["names"]}, 1)
    assert "backups" not in capsys.readouterr().err


def test_a_missing_route_is_explained(plan_file: str) -> None:
    run = meshd("route", "1", "3", "--plan", plan_file, "--explain", "--json")
    assert run.code == 5
    assert run.json["path"] == [] and "3 has no link" in run.json["why"]
    assert [(hop["to"], hop["light_ms"]) for hop in run.json["explain"]["rides"]] == [
        ("2", 13.0),
        ("3", 1500.0),
    ]


def test_a_contact_plan_needs_no_orbits(plan_file: str) -> None:
    answer = meshd("route", "1", "3", "--plan", plan_file, "--timeline", "300s", "--json").json
    assert [(row["at_s"], row["names"]) for row in answer["changes"]] == [
        (0.0, []),
        (60.0, ["1", "2", "3"]),
        (120.0, []),
    ]
    assert answer["great_circle_rtt_ms"] is None
    assert answer["rtt_max_ms"] == 3026.0
    links = meshd("links", "2", "--plan", plan_file, "--json").json["links"]
    assert [(row["peer"], row["light_ms"]) for row in links] == [("1", 13.0), ("3", 1500.0)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "exit_code", "code"),
    [
        (("--timeline", "1h", "--plot", "x.png"), 2, "usage"),  # --plot only works offline
        ((*KUIPER, "--step", "1s"), 2, "usage"),
        ((*KUIPER, "--by", "stable"), 2, "usage"),
        ((*KUIPER, "--by", "beauty"), 2, "bad-objective"),
        ((*KUIPER, "--timeline", "1h", "--paths", "2"), 2, "usage"),
        ((*KUIPER, "--paths", "99"), 2, "bad-count"),
        ((*KUIPER, "--disjoint", "planes"), 2, "usage"),
        ((*KUIPER, "--timeline", "32d"), 2, "bad-duration"),
        ((*KUIPER, "--timeline", "10s", "--step", "0s"), 2, "bad-step"),
        ((*KUIPER, "--timeline", "10s", "--plot", "x.gif"), 2, "bad-plot"),
        ((*KUIPER, "--plan", "x"), 2, "usage"),
        (("--plan", "/none"), 2, "unreadable-file"),
    ],
)
def test_invalid_route_options_are_refused(
    arguments: tuple[str, ...], exit_code: int, code: str
) -> None:
    run = meshd("route", "Manila", "Dalian", *arguments, "--json")
    assert (run.code, run.json["error"]["code"]) == (exit_code, code)


@pytest.mark.long
def test_an_interrupted_timeline_leaves_quietly() -> None:
    command = [*MESHD, "route", "Manila", "Dalian", *KUIPER, "--timeline", "24h"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    until(
        lambda: psutil.Process(process.pid).cpu_times().user > 2.0, 60.0
    )  # a day takes far longer
    process.send_signal(signal.SIGINT)
    out, err = patience.communicate(process, 20)
    assert (process.returncode, out) == (130, "")
    assert "Traceback" not in err


def test_a_route_that_opens_in_hours_is_found(tmp_path: Path) -> None:
    """The search looks far enough ahead for two nodes whose first contact is in five hours."""
    plan = tmp_path / "late.ionrc"
    lines = ["@ 2026/06/28-12:00:00", "a contact +0 +60 1 3 1000", "a contact +0 +60 3 1 1000"]
    lines += ["a range +0 +60 1 3 0.01"]
    lines += ["a contact +18000 +18060 1 2 1000", "a contact +18000 +18060 2 1 1000"]
    lines += ["a range +18000 +18060 1 2 0.01"]
    plan.write_text("\n".join(lines))
    run = meshd("route", "1", "2", "--plan", str(plan), "--explain", "--json")
    (hop,) = run.json["explain"]["rides"]
    assert hop["wait_s"] == pytest.approx(18_000, abs=1)
