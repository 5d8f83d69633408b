"""A scenario takes a Hypatia folder, of which its runs and sweeps keep copies."""

import shutil

import pytest

from meshd.orbits.sky.hypatia_presets import HypatiaShell, shell_tle
from protocols.errors import InputError
from sim.experiment import open_scenario
from sim.outcomes.result import summarize_run
from sim.report.run_folder import REPEAT_FILE, FinishedRun, read_run, topology_of, write_run
from sim.scenario.files import ScenarioFile
from sim.scenario.topology import build_topology
from sim.sweep.trial import run_trial, trials_of
from tests.sim.modes.drawn_traffic import scenario_with

pytestmark = pytest.mark.long


def document_in(folder, **keys):
    own = folder / "own"
    own.mkdir()
    (own / "tles.txt").write_text(
        "1 12\n" + shell_tle(HypatiaShell("Own", 1, 12, 1015, 53, 13.66, 10))
    )
    (own / "isls.txt").write_text("0 1\n1 2\n")
    keys |= {"catalog": "own", "epoch": "2000-01-01T00:00:00Z", "duration": "2s"}
    return ScenarioFile(folder / "x.toml", "\n", scenario_with(keys))


def lasers(topology):
    return {(a, b) for a, b, *_ in topology.plan.all_contacts()}


def test_a_subset_applies_to_the_folder(tmp_path):
    scenario = document_in(tmp_path, subset={"count_max": 3}).scenario
    topology = build_topology(scenario, tmp_path)
    assert len(topology.names) == 3
    assert lasers(topology) == {(0, 1), (1, 2)}


def test_a_sweep_and_its_run_need_only_their_copies(tmp_path):
    document = document_in(tmp_path, subset={"count_max": 3})
    (trial,) = trials_of(document, [], "heap", [1])
    shutil.rmtree(tmp_path / "own")
    done = run_trial(trial)
    assert not done.code, done.message
    result = summarize_run(document.scenario, done.outcome, 0.0)
    run = tmp_path / "run"
    write_run(run, FinishedRun(document, (), result, done.outcome, done.chart, files=trial.files))
    repeated = build_topology(open_scenario(str(run / REPEAT_FILE)).scenario, run)
    assert lasers(repeated) == lasers(topology_of(read_run(run))) == {(0, 1), (1, 2)}
    (run / "catalog/isls.txt").write_text("0 1\n")
    with pytest.raises(InputError, match="has changed"):
        topology_of(read_run(run))
