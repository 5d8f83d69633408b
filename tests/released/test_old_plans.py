"""The earlier rules of a sky predict the plans of the releases that had them, byte for byte."""

from pathlib import Path

import pytest

from sim.scenario.files import EXPERIMENTS
from tests.cli.conftest import meshd
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

EARLIER_OPTIONS = {"--isl": "--policy", "--at": "--from"}
"""The spellings that those releases had for today's options."""


def check_same_plan(folder: Path, version: str, rules: int, *words: str) -> None:
    old, new = folder / "old.plan", folder / "new.plan"
    earlier_words = (EARLIER_OPTIONS.get(word, word) for word in words)
    MixedMesh(folder, version).released("topology", *earlier_words, "--save", str(old))
    assert meshd("topology", *words, "--link", f"rules={rules}", "--out", str(new)).code == 0
    assert old.read_bytes() == new.read_bytes()


@pytest.mark.parametrize("policy", ["fitted", "nearest"])
def test_a_catalogue_has_the_plan_of_0_1_0(tmp_path: Path, policy: str) -> None:
    """The element sets are reversed, which is an order that rules 2 do not keep."""
    lines = (EXPERIMENTS / "oneweb-2025-09-23.tle").read_text().splitlines(keepends=True)
    sets = ["".join(lines[at : at + 3]) for at in range(0, 3 * 651, 3)]
    (tmp_path / "sky.tle").write_text("".join(reversed(sets)))
    words = str(tmp_path / "sky.tle"), "--stations", "Oslo", "--isl", policy
    check_same_plan(tmp_path, "0.1.0", 1, *words)
    compared = meshd("topology", *words, "--against", str(tmp_path / "old.plan"), "--json")
    assert "changes" in compared.json


@pytest.mark.parametrize(
    ("version", "rules", "link"),
    [("0.2.0", 2, ()), ("0.6.0", 4, ("--link", "acquisition=40s", "--link", "tick=1m"))],
)
def test_a_formation_has_the_plan_of_the_release(
    tmp_path: Path, version: str, rules: int, link: tuple[str, ...]
) -> None:
    words = "--constellation", "suncatcher", "--at", "2026-01-01T12:00:00Z", *link
    check_same_plan(tmp_path, version, rules, *words)
