"""Tests what a newcomer's first scenario meets: few keys, clear mistakes and a tidy report."""

import json
from pathlib import Path

import pytest

from sim import Simulation
from sim.experiment import open_scenario
from sim.report.plotting import svg_of
from sim.report.run_report import plot_named, run_plots
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, to_toml
from tests.sim.report.plot_readings import read, simulate
from tests.sim.script_files import meshsim, write_script

PAIR = 'members = ["a", "b"]\ncables = [{ between = ["a", "b"] }]\n'


@pytest.mark.long
def test_members_and_cables_are_enough_and_the_file_gives_the_name(tmp_path: Path) -> None:
    path = tmp_path / "lab.toml"
    path.write_text(PAIR, encoding="utf-8")
    result = meshsim("run", path, "--no-out")
    assert result.exit_code == 0
    assert result.stdout.startswith("lab\ndriver")
    scenario = open_scenario(str(path)).scenario
    assert parse_scenario(to_toml(scenario), Path("repeat.toml")) == scenario


@pytest.mark.parametrize(
    ("docstring", "texts"),
    [
        ("", ("", "", "")),
        ('"""Question: Why?"""', ("Why?", "", "")),
        ('"""Notes. Question: Why? Expectation: So."""', ("Why?", "", "So.")),
        ('"""Question: Why? Method: Thus. Expectation: So."""', ("Why?", "Thus.", "So.")),
    ],
)
def test_a_script_may_leave_out_any_prose(
    tmp_path: Path, docstring: str, texts: tuple[str, ...]
) -> None:
    path = tmp_path / "lab.py"
    code = 'SCENARIO = {"members": ["a"]}\nasync def experiment(mesh): pass'
    path.write_text(f"{docstring}\n{code}", encoding="utf-8")
    scenario = open_scenario(str(path)).scenario
    assert (scenario.question, scenario.method, scenario.expectation) == texts


def test_each_mistake_has_a_line_that_leads_to_the_right_key(tmp_path: Path) -> None:
    path = tmp_path / "lab.toml"
    path.write_text('nodes = ["a", "b"]\n[[links]]\nbetween = ["a", "b"]', encoding="utf-8")
    assert meshsim("run", path, "--no-out").stderr.splitlines() == [
        f"meshsim: {path}:1: unknown key 'nodes'; did you mean members?",
        f"{path}:2: unknown key 'links'; did you mean cables? [bad-scenario]",
    ]


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ('cables = [{ between = ["a", "b"], delay = "1ms" }]', "light?"),
        ('cables = [{ nodes = ["a", "b"] }]', "between?"),
        ('delay = "1ms"', "light in [[cables]] or contact_light?"),
        ("[links]\nloss = 0.1", "link"),
    ],
)
def test_the_word_of_another_tool_is_one_mistake_with_a_hint(text: str, meant: str) -> None:
    with pytest.raises(ScenarioError) as caught:
        parse_scenario(f'members = ["a", "b"]\n{text}')
    (fault,) = caught.value.faults
    assert f"did you mean {meant}" in fault.message


@pytest.mark.long
def test_the_terminal_and_the_report_show_each_claim(tmp_path: Path) -> None:
    body = 'mesh.claim(True, "a <b")\nmesh.claim(True, "a <b")\nmesh.claim(False, "pigs fly")'
    path = write_script(tmp_path, body, scenario={"members": ["a"], "duration": "1s"})
    result = meshsim("run", path, "--out", tmp_path / "run")
    assert "held  a <b (2 times)\nbroken  pigs fly\n" in result.stdout
    page = (tmp_path / "run" / "report.html").read_text(encoding="utf-8")
    assert "a &lt;b (2 times)" in page and "pigs fly" in page
    record = json.loads((tmp_path / "run" / "result.json").read_bytes())
    assert (record["claims"], record["claims_held"]) == (3, {"a <b": 2})


@pytest.mark.long
def test_a_blank_plot_is_left_out_of_the_report_but_can_be_asked_for(tmp_path: Path) -> None:
    run = simulate('members = ["a"]\nduration = "3s"', tmp_path)
    plots = run_plots(run.outcome, run.chart)
    assert [plot.name for plot in plots if not plot.is_blank] == ["map"]
    assert plot_named(plots, "queue").title not in read(run)[2]


@pytest.mark.long
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("name", "plot"), [("a", "node-timeline"), ("東京", "map"), ("w" * 60, "busiest")]
)
def test_early_faults_and_unusual_names_are_drawn_without_a_warning(
    tmp_path: Path, name: str, plot: str
) -> None:
    text = PAIR + (
        'jobs = [{ at = "30s", from = "a", to = "a", shards = 4, estimate_s = 2.0 }]\n'
        'timeline = [{ at = "5s", do = "cut", between = ["a", "b"], for = "5s" }]'
    )
    run = simulate(text.replace('"a"', f'"{name}"'), tmp_path)
    found = plot_named(run_plots(run.outcome, run.chart), plot)
    assert "mend" not in svg_of(found.paint, found.name, found.size)


def test_an_action_after_the_default_end_names_the_key_to_set() -> None:
    with pytest.raises(ScenarioError, match="after the end, 60s: raise `duration`"):
        Simulation({"members": ["a", "b"], "timeline": [{"do": "heal", "at": "2m"}]})
