"""Tests that a run's folder repeats the run after the scenario's own files are gone."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from sim.experiment import open_scenario, prepare, run_experiment
from sim.outcomes.result import summarize_run
from sim.report.map_data import map_data_of
from sim.report.run_folder import FinishedRun, files_of, write_run
from sim.scenario.files import ScenarioFile, bundled_scenarios, parse_scenario, to_toml
from sim.scenario.overrides import with_overrides

pytestmark = pytest.mark.long

HEAD = 'name = "own"\nquestion = "?"\nmethod = "."\nexpectation = "."\nduration = "5s"\n'
"""The keys that every scenario needs."""

FILES = {
    "own.toml": HEAD
    + """
constellation = "D:780:86:6/2/0"
stations = ["data/stations.csv"]
[link]
access = "data/dish.toml"
routing = "routes/rule.py:direct"
[node]
craft = "data/craft.toml"
placement = "places/rule.py:first"
[[jobs]]
from = "Roof"
to = "Roof"
shards = 1
estimate_s = 1.0
""",
    "data/stations.csv": "name,latitude_deg,longitude_deg\nRoof,0,0\n",
    "data/dish.toml": "floor_ms = 50\n",
    "data/craft.toml": "array_w = 40\nbus_w = 2\nwork_w = 20\nbattery_wh = 1\nradiator_m2 = 0.04\n"
    "heat_capacity_j_k = 720\n",
    "routes/rule.py": "def direct(view, a, b):\n    return view.shortest_path(a, b)\n",
    "places/rule.py": "def first(view, shard):\n    return view.nodes[0]\n",
}
"""A scenario and the files that it names, two of which have the same name."""


def finished(document: ScenarioFile) -> FinishedRun:
    topology = prepare(document)
    outcome = run_experiment(document, "heap", 1, setting=topology)
    result = summarize_run(document.scenario, outcome, 1.0)
    return FinishedRun(
        document, (), result, outcome, map_data_of(topology, document.scenario.start)
    )


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="utf-8")


def test_a_run_is_repeated_with_its_overrides_from_its_folder_alone(tmp_path: Path) -> None:
    write(tmp_path / "original", FILES)
    document = open_scenario(str(tmp_path / "original/own.toml"))
    changed = with_overrides(document.scenario, [("node.craft.battery_wh", "5")])
    run = finished(document.with_scenario(changed))
    write_run(tmp_path / "run", run)
    shutil.rmtree(tmp_path / "original")

    again = finished(open_scenario(str(tmp_path / "run/repeat.toml")))

    assert again.result.trace_hash == run.result.trace_hash
    assert again.document.scenario.node.craft == changed.node.craft
    assert again.document.scenario.link.access == changed.link.access
    assert "meshsim run RUN/repeat.toml --driver heap --seed 1" in (
        tmp_path / "run/CITATION.md"
    ).read_text(encoding="utf-8")


def test_the_repeat_file_names_the_copies_of_scripts_catalogues_and_traces(tmp_path: Path) -> None:
    text = (
        f'{HEAD}catalog = "in/sky.tle"\nscript = "in/go.py"\n'
        '[[programs]]\non = "a"\nrun = "true"\n'
        '[[traces]]\nsite = "a"\nfile = "in/link"\n[[traces]]\nsite = "b"\nfile = "in/one.txt"\n'
    )
    files = {"in/sky.tle": "1", "in/go.py": "2", "in/link/capacity.txt": "3", "in/one.txt": "4"}
    write(tmp_path, {"plain.toml": HEAD + 'members = ["a"]\n', **files})
    run = finished(open_scenario(str(tmp_path / "plain.toml")))
    traced = parse_scenario(text.replace('script = "in/go.py"\n', ""))
    document = ScenarioFile(tmp_path / "own.toml", text, replace(traced, script="in/go.py"))
    write_run(tmp_path / "run", run._replace(document=document))

    repeat = tmp_path / "run/repeat.toml"
    saved = repeat.read_text(encoding="utf-8")
    assert 'script = "go.py"\n' in saved
    scenario = replace(parse_scenario(saved.replace('script = "go.py"\n', "")), script="go.py")
    assert files_of(ScenarioFile(repeat, saved, scenario)) == {
        "catalog/sky.tle": b"1",
        "go.py": b"2",
        "traces/0/capacity.txt": b"3",
        "traces/1/one.txt": b"4",
    }


def test_every_bundled_scenario_is_written_as_it_was_read() -> None:
    for name in bundled_scenarios():
        scenario = open_scenario(name).scenario
        assert parse_scenario(to_toml(scenario)) == scenario, name


def test_a_long_scenario_keeps_the_sampling_interval_of_a_short_one() -> None:
    scenario = parse_scenario(HEAD.replace("5s", "2h") + 'members = ["a"]\nsample_every = "1s"\n')
    assert parse_scenario(to_toml(scenario)).sample_every == "1s"
