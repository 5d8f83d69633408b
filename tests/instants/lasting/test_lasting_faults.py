"""Tests of the comparison under lasting faults. `make lasting` runs all of its chosen cells."""

from pathlib import Path

import pytest

from sim.scenario.files import parse_scenario
from tests.instants.lasting.__main__ import main
from tests.instants.lasting.lasting_axes import FAULTS, FEATURES, MESHES
from tests.instants.lasting.lasting_bugs import BUGS
from tests.instants.lasting.lasting_cells import CI_CELLS, Cell, all_cells, chosen_cells
from tests.instants.lasting.lasting_rules import EXEMPTIONS, NO_WORSE_THAN_DEAD, SAME_OUTCOME
from tests.instants.lasting.lasting_runs import scenario_of

DOCS = Path(__file__).parents[3] / "docs"


@pytest.mark.long
@pytest.mark.parametrize("name", CI_CELLS)
def test_a_lasting_fault_only_delays_work(name):
    assert main([name]) == 0


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.plant.__name__)
def test_a_cell_of_ci_catches_each_planted_bug(bug, monkeypatch, capsys):
    assert bug.cell in CI_CELLS
    bug.plant(monkeypatch)
    assert main([bug.cell]) == 1
    assert f'FAILED, breaks "{bug.rule}"' in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("exemption", EXEMPTIONS, ids=lambda each: each.name)
def test_each_exception_is_still_needed_and_its_use_is_counted(exemption, capsys):
    assert main([exemption.example]) == 0
    assert f" 1 used {exemption.name}:" in capsys.readouterr().out


@pytest.mark.parametrize("rule", [SAME_OUTCOME, NO_WORSE_THAN_DEAD])
def test_each_exception_is_quoted_from_the_promises_below_its_rule(rule):
    page = " ".join((DOCS / "guide" / "promises.md").read_text().split())
    _, rest = page.split(f"**{rule.capitalize()}.**")
    passage = rest.partition("**")[0].partition("##")[0]
    for exemption in EXEMPTIONS:
        assert (exemption.quote in passage) == (exemption.rule == rule), exemption.name


def test_the_chosen_cells_strike_every_victim_with_every_fault_at_both_onsets():
    def strikes(cells):
        return {(cell.mesh, cell.fault, cell.victim, cell.onset) for cell in cells}

    chosen = set(chosen_cells())
    assert chosen <= set(all_cells())
    assert strikes(chosen) == strikes(all_cells())
    assert {cell.feature for cell in chosen if cell.duration == "2h"} == {*FEATURES} - {"model"}


def test_ci_and_the_manual_have_each_feature_mesh_and_fault():
    page = (DOCS / "reference" / "histories.md").read_text()
    for word in (*FEATURES, *MESHES, *FAULTS):
        assert any(word in Cell.from_name(name) for name in CI_CELLS), word
        assert f"`{word}`" in page


def test_a_cell_is_printed_as_a_scenario_file(capsys):
    assert main(["--toml", CI_CELLS[0]]) == 0
    scenario = parse_scenario(capsys.readouterr().out, Path("cell.toml"))
    assert scenario == scenario_of(Cell.from_name(CI_CELLS[0]))


@pytest.mark.long
def test_the_steps_of_a_cell_are_printed(capsys):
    assert main(["--steps", "plain:ring:dead:c:before:15m"]) == 0
    assert "s job finished 0 b" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [("plain:* plane:*", "no cell matches 'plane:*'"), ("--toml plain:*", "needs one cell")],
)
def test_wrong_arguments_are_explained(arguments, message, capsys):
    with pytest.raises(SystemExit):
        main(arguments.split())
    assert message in capsys.readouterr().err
