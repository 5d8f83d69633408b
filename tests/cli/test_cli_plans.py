"""Tests of `meshd export` and `meshd route` on an imported contact plan."""

import inspect
import json
from pathlib import Path

import pytest

from meshd.cli.export import FORMATS, export
from meshd.host.offline import OfflineSource
from meshd.orbits.sky import format_time
from meshd.queries.answer import ROUTE_EDGES_MAX
from sim.research.study import open_study
from tests.cli.conftest import meshd

PLAN = """\
@ 2026/01/01-00:00:00
a contact +600 +1200 10 20 1000
a contact +600 +3600 10 30 1000
a contact +600 +3600 30 20 1000
a range +0 +3600 10 20 1
a range +0 +3600 10 30 1
a range +0 +3600 20 30 1
"""
"""A plan that begins late. Its link from 10 to 20 ends at 00:20, and a detour lasts until 01:00."""

OPTIONS = {
    "start": ("--at", "+30m"),
    "duration": ("--for", "15m"),
    "step": ("--step", "1s"),
    "stations": ("--stations", "10"),
    "output": ("-o", "/nowhere/file"),
    "constellation": ("--constellation", "iridium"),
    "catalog": ("--catalog", "any.tle"),
    "bookings": ("--bookings", "any.csv"),
    "link": ("--link", "isl=none"),
    "json": ("--json",),
}
"""An example of each option of `meshd export` besides --plan, by the name of its parameter."""


@pytest.fixture
def plan(tmp_path: Path) -> str:
    path = tmp_path / "plan.ionrc"
    path.write_text(PLAN)
    return str(path)


def test_every_option_of_export_has_an_example() -> None:
    assert set(inspect.signature(export).parameters) == {"command", "format_", "plan", *OPTIONS}


@pytest.mark.long
@pytest.mark.parametrize("format_", FORMATS)
def test_every_option_changes_the_export_of_a_plan_or_is_refused(format_: str, plan: str) -> None:
    plain = meshd("export", format_, "--plan", plan)
    assert plain.code == (2 if format_ in ("czml", "hypatia") else 0)
    for option in OPTIONS.values() if plain.code == 0 else ():
        run = meshd("export", format_, "--plan", plan, *option)
        assert run.code == 2 or (run.code == 0 and run.out != plain.out), option


@pytest.mark.parametrize(
    ("options", "spans"),
    [
        ((), [(600, 1200), (600, 3600), (600, 3600)]),
        (("--for", "15m"), [(600, 900)] * 3),
        (("--at", "+30m", "--for", "1m"), [(1800, 1860)] * 2),
        (("--at", "2025-12-31T23:59:00Z", "--for", "12m"), [(660, 720)] * 3),
    ],
)
def test_a_plan_is_cut_to_the_period(plan: str, options: tuple[str, ...], spans: object) -> None:
    contacts = json.loads(meshd("export", "hdtn", "--plan", plan, *options).out)["contacts"]
    assert [(each["startTime"], each["endTime"]) for each in contacts] == spans


@pytest.mark.long
def test_every_command_counts_from_the_zero_of_the_plan(plan: str) -> None:
    options = ("--plan", plan, "--at", "+650s", "--json")
    expected = "2026-01-01T00:10:50.000Z"
    assert meshd("route", "10", "20", *options).json["at"] == expected
    assert meshd("links", "10", *options).json["from"] == expected
    assert format_time(open_study(OfflineSource(None, None, plan), at="+650s").start) == expected


def test_a_period_without_contacts_is_refused(plan: str) -> None:
    run = meshd("export", "ion", "--plan", plan, "--for", "5m")
    assert run.code == 2 and "change --at or --for" in run.err


def test_an_option_without_effect_on_orbits_gets_a_warning() -> None:
    run = meshd("export", "graphml", "--constellation", "iridium", "--step", "1s")
    assert run.code == 0 and "--step changes nothing" in run.err


def test_a_path_holds_until_a_change_that_is_more_than_five_minutes_away(plan: str) -> None:
    answer = meshd("route", "10", "20", "--plan", plan, "--json").json
    assert (answer["valid_until"], answer["searched_until"]) == ("2026-01-01T00:20:00.000Z", None)


def test_a_path_that_outlasts_the_search_says_how_far_it_went(plan: str) -> None:
    """Other contacts start or end in each second from 00:15:00, so the search ends 200 s later."""
    starts = range(900, 900 + ROUTE_EDGES_MAX + 2, 2)
    others = "".join(f"a contact +{start} +{start + 1} 8 9 1\n" for start in starts)
    Path(plan).write_text(f"{PLAN}{others}a range +0 +3600 8 9 1\n")
    query = ("route", "10", "20", "--plan", plan)
    assert "at least 2026-01-01T00:18:20.000Z, where the search ended" in meshd(*query).out
    answer = meshd(*query, "--json").json
    assert (answer["valid_until"], answer["searched_until"]) == (None, "2026-01-01T00:18:20.000Z")
