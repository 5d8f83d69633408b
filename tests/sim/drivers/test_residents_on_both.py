"""A resident program has one outcome on a daemon and on a simulated node, or a listed refusal."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshd.client import Mesh
from sim import Simulation
from sim.scenario.errors import Unsupported
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.patience import until
from tests.sim.drivers.lone_program import PAIR
from tests.sim.drivers.resident_samples import SAMPLES

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[3] / "docs/simulation/own-program.md"


def start(client, name, folder, nodes):
    """Start a sample from a folder that also has a module which is not sent."""
    sample = SAMPLES[name]
    files = {"sample.py": sample.module, **sample.files}
    for path, text in (files | {"forgotten.py": ""}).items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        env = sample.env | {"FREE_PORT": str(probe.getsockname()[1])}
    options = {"files": list(files), "folder": folder, "env": env, "warn": lambda _: None}
    client.start_resident(name, "sample:main", on=nodes, **options)


def first_run(client, name):
    """Return what a program has said in its first run and how that ended, or None until then."""
    [log] = (row["log"] for row in client.resident_logs(name) if row["node_name"] == "a")
    output, has_ended, rest = log.partition("[version 1 failed: ")
    said = ", ".join(re.findall(r"^said: (.*)", output, re.MULTILINE))
    return (said, rest.splitlines()[0]) if has_ended else None


def check(sample, outcome):
    said, error = outcome
    assert said == sample.said, error
    assert sample.error in error


@pytest.fixture(scope="module")
def on_daemon(tmp_path_factory):
    """Run all samples on one daemon, three at a time, and give a future of each outcome."""
    folder = tmp_path_factory.mktemp("samples")
    home = folder / "home"

    def run(name):
        client = Mesh(home)
        start(client, name, folder / name, ["a"])
        until(lambda: first_run(client, name), WITHIN_S)
        outcome = first_run(client, name)
        client.stop_resident(name)
        client.remove_resident(name)
        return outcome

    up(home, "--name", "a", "--allow-command")
    try:
        with ThreadPoolExecutor(3) as pool:
            return {name: pool.submit(run, name) for name in SAMPLES}
    finally:
        meshd("down", home=home)


def simulate(name, folder):
    with Simulation(PAIR, allow_commands=True) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        start(client, name, folder, SAMPLES[name].simulated_on)
        mesh.run_for(2)
        return first_run(client, name)


@pytest.mark.parametrize("name", SAMPLES)
def test_a_daemon_gives_the_outcome(on_daemon, name):
    check(SAMPLES[name], on_daemon[name].result())


@pytest.mark.parametrize("name", SAMPLES)
def test_a_simulation_gives_the_same_outcome_or_a_listed_refusal(name, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    sample = SAMPLES[name]
    if sample.refusal:
        listed = MANUAL.read_text().split("# What a program may not do\n")[1].split("\n#")[0]
        assert sample.refusal in listed
        with pytest.raises(Unsupported, match=sample.refusal):
            simulate(name, tmp_path)
    else:
        check(sample, simulate(name, tmp_path))
