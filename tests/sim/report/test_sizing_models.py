"""Tests that `meshsim size` finds the replicas, GPUs and solar array that a served model needs."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario
from sim.sweep.sizing.grid import grid_of
from tests import outside_data

AZURE = outside_data.path("data/azure/code.csv")
"""Azure's public trace of requests to a language model for code, if it lies beside the checkout."""

FLEET = """
constellation = "D:13000:0:5/1/0"
stations = ["Singapore"]
invariants = false
node = { craft = "odc", gpus = 1, gpu_each_w = 400 }

[[timeline]]
do = "serve-model"
from = "Singapore"
over = ["Singapore"]
server = true
concurrency_per_gpu = 2
prompt_compute = "0.1ms"
compute = "25ms"

[[timeline]]
do = "infer"
at = "10s"
from = "Singapore"
first_token_within = "1.5s"
last_token_within = "20s"
"""


def document_of(text: str) -> ScenarioFile:
    return ScenarioFile(Path("fleet.toml"), text, parse_scenario(text))


def test_a_grid_varies_replicas_without_autoscaling_and_the_gpus_and_the_array() -> None:
    grid = grid_of(document_of(FLEET + "tokens = 5"), ["replicas=2", "gpus=3", "array_w=9"], [1])
    scenario = grid.candidates[0].trials[0].document.scenario
    model = scenario.timeline[0]
    assert (model.replicas, model.replicas_max) == (2, 1)
    assert (scenario.node.gpus, scenario.node.array_w) == (3, 9)


def test_replicas_need_exactly_one_model() -> None:
    with pytest.raises(ScenarioError, match="serves or updates 0 models"):
        grid_of(document_of('members = ["a"]\nduration = "1s"'), ["replicas=1,2"], [1])


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.skipif(not AZURE.exists(), reason="needs Azure's trace")
def test_a_fleet_is_sized_for_a_part_of_azures_trace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("fleet.toml").write_text(f'{FLEET}table = "{AZURE}"\npart = ["0s", "60s"]')
    rows = [row.split(",") for row in AZURE.read_text().splitlines()[1:]]
    tokens = [int(count) for at_s, _, count in rows if float(at_s) < 60]
    size = "size fleet.toml --vary replicas=1,2 --vary gpus=1,2,4 --seeds 1 --processes 1 --json"
    answer = json.loads(CliRunner().invoke(app, size.split()).stdout)
    first, best = answer["candidates"][0], answer["best"]
    assert (first["status"], first["limit"]) == ("fails", "queue")
    assert (best["status"], best["requests"]) == ("passes", len(tokens))
    assert best["runs"][0]["tokens_per_s"] >= sum(tokens) / 80
    assert best["runs"][0]["joules_per_token"] > 0


@pytest.mark.long
def test_a_shortfall_speaks_of_requests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The answer takes 25 s, so no fleet can meet its deadline."""
    monkeypatch.chdir(tmp_path)
    Path("fleet.toml").write_text(FLEET + "tokens = 1000")
    size = "size fleet.toml --vary replicas=1 --seeds 1 --processes 1"
    output = CliRunner().invoke(app, size.split()).output
    assert "95% of its requests on time" in output
    assert "jobs" not in output
