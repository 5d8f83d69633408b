"""`meshsim fleet` as a user meets it: its options, its file of assumptions and its page."""

import html
import json
import re
import shlex
import tomllib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from meshd.orbits.sky import shells_of
from meshd.orbits.sky.hypatia_presets import HYPATIA_PRESETS
from meshd.orbits.sky.walker import check_shell
from protocols.errors import InputError
from sim.cli import app
from sim.research.fleet import power
from sim.research.fleet.answer import rounded
from sim.research.fleet.assumptions import (
    DEFAULTS,
    AssumptionReader,
    assumptions_toml,
    parse_assumptions,
)
from sim.research.fleet.page import fleet_page
from sim.research.fleet.petabyte import answer_petabyte
from sim.research.fleet.report import BORROWED, Chapter, summary_of, write_chapter
from sim.research.fleet.shells import StudiedFleet
from tests.dashboard.browser import chromium
from tests.experiments.expectations import hashes

MODELS = ("power", "heat", "lifetime", "crowding", "sky")
"""The questions that formulas answer, without a planner or a simulation."""

SMALL_FILED = StudiedFleet("spacex-odc", "", shells_of("D/18h:725:sso:8/2/0+D:550:30:60/6/1"))
"""A fleet that is judged as SpaceX's is, and is quick to compute."""


def undrawn(name: str, fleet: StudiedFleet, toml: str) -> Chapter:
    """Answer a question under the assumptions of a TOML text, without the slow figures."""
    chapter = write_chapter(name, fleet, parse_assumptions(toml, "a.toml"))
    return chapter._replace(answer=replace(chapter.answer, plots=()))


def test_the_written_assumptions_read_back_unchanged():
    text = assumptions_toml(DEFAULTS)
    assert parse_assumptions(text, "a.toml") == DEFAULTS
    assert {each.origin for each in DEFAULTS.values()} == {"filed", "reported", "ours"}
    assert text.count("[filed]") + text.count("[reported]") + text.count("[ours]") == len(DEFAULTS)


def test_a_changed_assumption_is_marked_as_the_users():
    changed = parse_assumptions("spacecraft.mass_kg = 2e3\n[sky]\ndate = 2027-03-20", "a.toml")
    yours = {key: each.value for key, each in changed.items() if each.origin == "yours"}
    assert yours == {"spacecraft.mass_kg": 2_000, "sky.date": "2027-03-20"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[spacecraft]\n\nmass_kgs = 1", "a.toml:3: unknown key 'spacecraft.mass_kgs'.*mass_kg"),
        ("albedo = 0.1", r"a.toml:1: unknown key 'albedo'; it belongs in \[sky]"),
        ("[skies]", "unknown key 'skies'"),
        ("sky = 1", "unknown key 'sky'"),
        ("[[sky]]\nalbedo = 0.1", "unknown key 'sky'"),
        ("[sky.more]\nalbedo = 0.1", "unknown key 'sky.more'"),
        ('"sky.albedo" = 0.1\n[sky]\nalbedo = 0.3', "a.toml:3: sky.albedo is set twice"),
        ("[sky]\nalbedo = 20", "a.toml:2: sky.albedo must be a number from 0.0001 to 1, not 20"),
        ("[sky]\nalbedo = nan", "must be a number"),
        ("[sky]\nalbedo = true", "must be a number"),
        ('[sky]\nalbedo = "0.2"', "must be a number"),
        ("[lifetime]\nyears = 2.5", "must be a whole number from 1 to 30"),
        ('[sky]\ndate = "21/12/2026"', "must be a date from 2000 to 2050"),
        ("[sky]\ndate = 2026-12-21T18:00:00Z", "must be a date"),
        ('[sky]\ndate = "2026-02-30"', "must be a date"),
        ('[sky]\nplace = "Lodnon"', "is not a place.*London"),
        ("[sky]\nplace = 30", "must be a city"),
        ("[radiator]\nthrottle_k = 360", "must be below radiator.limit_k"),
        ("[radiator]\nthrottle_k = 60", "from 200 to 1,000"),
        ("[sky", "not TOML"),
    ],
)
def test_a_mistake_in_the_assumptions_is_refused(text: str, message: str):
    with pytest.raises(InputError, match=message) as caught:
        parse_assumptions(text, "a.toml")
    assert caught.value.code == "bad-assumptions"


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("spacex",), "spacex-odc"),
        ((), "name a constellation"),
        (("iridium", "--only", "heat,powre"), "no question is called 'powre'"),
        (("iridium", "--only", ","), "--only names no question"),
        (("iridium", "--only", "heat", "--from", "London"), "apply only to the night sky"),
        (("hypatia:kuiper",), "hypatia:kuiper_630"),
        (("iridium", "--date", "1066-10-14"), "--date: sky.date must be a date"),
        (("iridium", "--assumptions", "missing.toml"), "missing.toml"),
        (("+".join(["D:550:53:1000000/10/1"] * 3),), "at most 2,200,000 [study-too-large]"),
    ],
)
def test_a_mistake_in_the_command_is_refused(
    meshsim: Callable[..., Any], words: tuple[str, ...], message: str
):
    assert message in meshsim("fleet", *words, code=2)
    assert not Path("runs").exists()


def test_exchanged_planes_and_slots_cause_a_warning():
    words = ["fleet", "D:550:53:1584/22/1", "--only", "heat", "--no-out"]
    assert "starlink-1 is 72 planes of 22" in CliRunner().invoke(app, words).stderr


def test_a_file_of_assumptions_changes_the_answer(meshsim: Callable[..., Any]):
    shown = CliRunner().invoke(app, ["fleet", "--show-assumptions"]).stdout
    Path("mine.toml").write_text(shown.replace("area_m2 = 220", "area_m2 = 600"), encoding="utf-8")
    report = meshsim(
        "fleet", "spacex-odc", "--only", "heat", "--assumptions", "mine.toml", "--no-out"
    )
    assert [claim["verdict"] for claim in report["claims"]] == ["holds"]
    assumptions = report["heat"]["assumptions"]
    assert [key for key in assumptions if assumptions[key]["origin"] == "yours"] == [
        "radiator.area_m2"
    ]
    assert "battery.floor" not in assumptions and "power" not in report
    assert report["description"].endswith("radiator.area_m2 is 600 instead of 220.")
    assert report["claims"][0]["headline"].endswith("(radiator.area_m2 is 600 instead of 220)")
    assert report["title"].endswith("with inputs changed by the user")


def test_another_fleet_gets_figures_and_no_verdicts():
    fleet = StudiedFleet.from_name("starcloud")
    chapters = [undrawn(name, fleet, "") for name in ("power", "heat", "crowding")]
    summary = summary_of(fleet, chapters)
    page = html.unescape(fleet_page(fleet, chapters, "")).partition("<h1>")[2]
    assert summary["claims"] == [] and summary["power"]["mean_gw"] > 0
    assert not re.search(r"does not hold|holds in part|undecided|source: |the filing", page)
    assert page.startswith(summary["title"]) and BORROWED in summary["title"]
    assert [BORROWED in each.answer.figure_label for each in chapters] == [True, True, False]
    assert BORROWED in summary["power"]["answer"]


def test_the_terminal_names_the_spacecraft_and_a_threshold_without_effect(tmp_path: Path):
    file = tmp_path / "mine.toml"
    file.write_text("claims.sunlit_share = 0.9", encoding="utf-8")
    words = ["fleet", "starcloud", "--only", "heat", "--no-out", "--assumptions", str(file)]
    result = CliRunner().invoke(app, words)
    assert BORROWED in result.stdout and "filed by SpaceX" in result.stdout
    assert "VERDICT" not in result.stdout
    assert "claims.sunlit_share has no effect" in result.stderr


def test_a_verdict_is_shown_with_our_threshold_and_without_a_score():
    headline = "holds in part at our throttling threshold of 60 °C"
    printed = CliRunner().invoke(app, ["fleet", "spacex-odc", "--only", "heat", "--no-out"]).stdout
    assert f"SpaceX's filing Passive cooling is enough: {headline}" in " ".join(printed.split())
    page = fleet_page(SMALL_FILED, [undrawn("heat", SMALL_FILED, "")], "").partition("<h1>")[2]
    text = " ".join(html.unescape(re.sub("<.*?>", "", page)).split())
    assert headline in text and not re.search(r"\d of \d", text)


def test_a_changed_claim_is_not_put_down_to_spacex():
    claims = undrawn("power", SMALL_FILED, "claims.kw_per_tonne = 30").answer.claims
    assert [claim.by for claim in claims] == ["the user", "the filing"]
    assert ["changed by the user" in claim.headline for claim in claims] == [True, False]


@pytest.mark.long
@pytest.mark.parametrize("name", ["power", "heat", "sky"])
def test_a_headline_names_every_change_that_moves_its_figures(
    name: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(power, "MILLION", 0)
    before = undrawn(name, SMALL_FILED, "")
    for one in before.assumptions:
        if isinstance(one.value, str):
            continue
        factor = 0.99 if one.key in ("sky.sun_magnitude", "radiator.limit_k") else 0.7
        after = undrawn(name, SMALL_FILED, f"{one.key} = {one.value * factor}")
        for old, new in zip(before.answer.claims, after.answer.claims, strict=True):
            # The mass of the fleet is an aside in the verdict on its power.
            old_text, new_text = (str(each[:3]).partition("It weighs")[0] for each in (old, new))
            assert old_text == new_text or one.key in new.headline, (one.key, new.claim)


def test_the_page_opens_with_the_numbers_that_were_changed():
    fleet = StudiedFleet.from_name("iridium")
    chapter = undrawn("heat", fleet, "spacecraft.mass_kg = 1e3")
    opening, _, _ = fleet_page(fleet, [chapter], "").partition("<nav")
    assert "spacecraft.mass_kg is 1,000 instead of 3,000" in opening


@pytest.mark.parametrize("name", HYPATIA_PRESETS)
def test_a_hypatia_preset_is_a_fleet(name: str):
    fleet = StudiedFleet.from_name(name.upper())
    assert (fleet.name, fleet.satellites) == (name, HYPATIA_PRESETS[name].total)
    check_shell(*fleet.shells)


@pytest.mark.parametrize(
    ("array_kw", "radiator_m2", "verdict"),
    [(305, 600, "holds"), (304, 600, "holds in part"), (400, 220, "holds in part")],
)
def test_power_per_tonne_holds_only_if_it_is_sustained(
    array_kw: int, radiator_m2: int, verdict: str
):
    text = f"spacecraft = {{compute_kw = 300, array_kw = {array_kw}}}\n"
    answer = undrawn("power", SMALL_FILED, f"{text}radiator.area_m2 = {radiator_m2}").answer
    assert answer.claims[0].verdict == verdict


@pytest.mark.parametrize(("kwh", "is_short"), [(10, True), (11, False)])
def test_a_battery_that_cannot_supply_the_bus_is_named(kwh: int, is_short: bool):
    """A bus of 5 kW needs 2.95 kWh for 35.4 min, and 28.5% of the capacity reaches it."""
    assumed = parse_assumptions(f"battery.capacity_kwh = {kwh}", "a.toml")
    answer = write_chapter("power", StudiedFleet.from_name("D:550:0:1/1/0"), assumed).answer
    assert ("cannot even supply the bus" in answer.text) == is_short


@pytest.mark.long
@pytest.mark.extended
def test_the_page_is_self_contained_and_shows_names_as_text(meshsim: Callable[..., Any]):
    place = "<i>$home$=30,31"
    report = meshsim("fleet", "suncatcher", "--only", ",".join(MODELS), "--from", place)
    folder = Path(report["folder"])
    page = (folder / "report.html").read_text(encoding="utf-8")
    assert "<i>" not in page and "&lt;i&gt;$home$" in page and "<script" not in page
    assert all(url.startswith(("#", "data:")) for url in re.findall(r'(?:href|src)="([^"]*)', page))
    assert all(report[name]["question"] in page for name in MODELS)
    assert "no spacecraft of its own" in page
    assert report["power"]["least_gw"] == 0
    used = {key for name in MODELS for key in report[name]["assumptions"]}
    assert all(f"<code>{key}</code>" in page for key in used)
    unused = {key for key in DEFAULTS if key not in used and not key.startswith("transfer.")}
    assert unused == {"claims.fleet_gw"}
    saved = tomllib.loads((folder / "assumptions.toml").read_text(encoding="utf-8"))
    assert saved["sky"]["place"] == place
    assert len((folder / "power-shells.csv").read_text(encoding="utf-8").splitlines()) == 82


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("D:35786:0:1/1/0", "[sky]\nplace = '80,0'\ndate = 2026-06-21"),
        ("D:39000/600/270:63.4:6/3/1", "[sky]\nplace = '-90,0'\ndate = 2026-06-21"),
        ("D/18h:1600:sso:40/1/0", "[radiation]\nrad_per_year = 0\n[manoeuvres]\npause_s = 0"),
        ("D:120:0:12/4/0", "[battery]\ncapacity_kwh = 0\n[radiation]\nshard_s = 1e7"),
    ],
)
def test_odd_fleets_and_assumptions_get_a_whole_report(code: str, text: str):
    fleet = StudiedFleet.from_name(code)
    chapters = [write_chapter(name, fleet, parse_assumptions(text, "a.toml")) for name in MODELS]
    summary = json.dumps(summary_of(fleet, chapters), allow_nan=False)
    assert not re.search(r"\b(nan|inf|None)\b", summary)
    assert fleet_page(fleet, chapters, "").count('class="chapter"') == len(MODELS)


@pytest.mark.long
@pytest.mark.extended
def test_no_table_in_half_of_the_page_is_cut_off():
    fleet = StudiedFleet.from_name("D/18h:995:sso:400/2/0+D/18h:1002:sso:400/2/0")
    chapters = [write_chapter(name, fleet, DEFAULTS) for name in ("heat", "lifetime", "crowding")]
    hidden_px = "boxes => boxes.map(box => box.scrollWidth - box.clientWidth)"
    with chromium() as browser:
        page = browser.new_page()
        page.set_content(fleet_page(fleet, chapters, ""))
        for width in (390, 770, 990, 1_100, 1_400):
            page.set_viewport_size({"width": width, "height": 900})
            assert page.eval_on_selector_all(".numbers .scroll", hidden_px) == [0] * 4, width


@pytest.mark.long
def test_the_petabyte_is_the_transfer_that_the_page_names(meshsim: Callable[..., Any]):
    """`test_transfer_plans.py` compares the planner with the maximum flow over time."""
    rates = "[transfer]\nlaser_gbps = 1e5\nground_gbps = 4e4\npaths = 2\nwithin_h = 0.01"
    Path("fast.toml").write_text(rates, encoding="utf-8")
    report = meshsim("fleet", "iridium", "--only", "petabyte", "--assumptions", "fast.toml")
    answer = report["petabyte"]
    assert answer["duration_s"] >= 8e15 / (2 * 4e13)
    assert answer["optimum"]["share"] >= 0.95
    assert report["claims"] == [] and "the user's ground rate of 40,000 Gb/s" in answer["answer"]
    command = shlex.split(answer["notes"][-1].partition("meshsim")[2])
    assert meshsim(*command, "--no-out")["duration_s"] == answer["duration_s"]


@pytest.mark.long
def test_a_petabyte_gets_a_figure_without_a_verdict():
    rates = "[transfer]\nlaser_gbps = 1e5\nground_gbps = 4e4\npaths = 2\nwithin_h = 0.01"
    assumed = AssumptionReader(parse_assumptions(rates, "a.toml"))
    answer = answer_petabyte(StudiedFleet.from_name("iridium"), assumed)
    assert not answer.claims
    times = rounded(answer.numbers["duration_s"] / 36)
    assert f"{times} times the user's reference time of 0.01 h" in answer.text
    assert answer.figure_label.endswith(
        "at the user's ground rate of 40,000 Gb/s and the user's laser rate of 100,000 Gb/s"
    )


@pytest.mark.long
@pytest.mark.extended
def test_work_goes_on_without_the_ground(meshsim: Callable[..., Any]):
    report = meshsim("fleet", "spacex-odc", "--only", "ground")
    answer = report["ground"]
    assert answer["nodes"] <= 1_000 and answer["stand_in"] in answer["answer"]
    assert answer["trace_hash"] == hashes()["no-ground"]
    *in_orbit, from_ground = answer["workloads"]
    assert all(row["done"] == row["due"] > 0 for row in in_orbit)
    assert from_ground["done"] == 0 < from_ground["due"]
    assert answer["expectations_met"] and report["claims"] == []
    assert "stand-in" in answer["answer"] and "14 nodes" in answer["answer"]


@pytest.mark.long
@pytest.mark.extended
def test_a_fleet_that_never_sees_a_city_says_so(meshsim: Callable[..., Any]):
    report = meshsim("fleet", "D:550:0:12/1/0", "--only", "petabyte")
    assert report["petabyte"]["error"] == "no-route"
    assert "cannot be planned" in report["petabyte"]["answer"] and report["claims"] == []
