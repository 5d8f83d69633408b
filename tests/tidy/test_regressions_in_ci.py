"""CI runs every stored scenario that has found a bug, however long it takes."""

import ast
import re

import pytest
from source_files import ROOT, name_of, text_of

RUNS_A_SCENARIO = re.compile(r"violation_in\(|REGRESSIONS /")

SOURCES = {
    name_of(path): text_of(path)
    for path in (ROOT / "tests").rglob("test_*.py")
    if path.parent.name != "tidy" and RUNS_A_SCENARIO.search(text_of(path))
}
"""The text of each test module that runs such a scenario."""


def has_extended_scenario(source: str) -> bool:
    """Return whether a module, or one of its tests that runs a scenario, is marked `extended`."""
    return any(
        "mark.extended" in text and (text.startswith("pytestmark") or RUNS_A_SCENARIO.search(text))
        for text in map(ast.unparse, ast.parse(source).body)
    )


def test_every_stored_scenario_is_named_by_a_test() -> None:
    stored = {path.stem for path in (ROOT / "tests/sim/regressions").glob("*.toml")}
    named = set(re.findall(r'"([\w-]+)(?:\.toml)?"', "".join(SOURCES.values())))
    assert len(stored) > 100
    assert stored - named == set(), "add them to tests/sim/test_campaign_findings.py"


def test_no_stored_scenario_is_extended() -> None:
    found = [name for name, source in SOURCES.items() if has_extended_scenario(source)]
    assert found == [], "remove the mark, and shrink the scenario if it is slow"


@pytest.mark.parametrize(
    "line",
    [
        "@pytest.mark.extended",
        "@pytest.mark.parametrize('name', [pytest.param('a', marks=pytest.mark.extended)])",
        "pytestmark = [pytest.mark.long, pytest.mark.extended]",
    ],
)
def test_each_form_of_the_mark_is_found(line: str) -> None:
    assert has_extended_scenario(f"{line}\ndef test_it(name): assert not violation_in(name)")
