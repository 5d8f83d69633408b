"""Tests of which spellings name the same site, in scripts that write vowels as marks."""

import pytest

from meshd.base.names import fold, matching_nodes, site_order
from meshd.orbits.sky.sources import sky_from_constellation
from meshd.orbits.sky.stations import GroundStation


@pytest.mark.parametrize(
    "names", [("पुरी", "पारा"), ("பல்", "பல"), ("ดุ", "ดู"), ("ป่า", "ป้า"), ("カキ", "カギ")]
)
def test_names_that_differ_in_their_marks_are_different_sites(names: tuple[str, str]) -> None:
    stations = [GroundStation(name, 20.0, 80.0 + index) for index, name in enumerate(names)]
    sky = sky_from_constellation("D:1000:0:12/1/0", stations).sky
    assert [sky.index_of(name) for name in names] == [12, 13]


@pytest.mark.parametrize(
    ("name", "plain"),
    [("São Paulo", "sao-paulo"), ("फ़िरोज़पुर", "फिरोजपुर"), ("دُبَي", "دبي"), ("a\ufe0f\u034f", "a")],
)
def test_accents_and_invisible_marks_are_ignored(name: str, plain: str) -> None:
    assert fold(name) == plain


def test_marks_only_break_ties_in_the_order_of_sites() -> None:
    names = ["पुणे", "पारा", "पुरी", "पटना"]
    assert sorted(reversed(names), key=site_order) == names


def test_an_exact_name_wins_over_one_that_differs_only_in_case():
    assert matching_nodes(["Alpha", "alpha"], ["Alpha"]) == ("Alpha",)
