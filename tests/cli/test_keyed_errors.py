"""An error carries its keys, which commands and tables name in their own ways."""

import pickle
from pathlib import Path

import pytest

import meshd.examples
from meshd.client.options.groups import option_of_key
from meshd.client.options.naming import reworded
from meshd.client.options.program import ContainerOptions, ProgramOptions
from protocols.errors import InputError, MeshError, message_parts
from protocols.faults import keyed
from sim import Simulation

DIGITS = Path(meshd.examples.__file__).parent / "digits" / "digits.onnx"


def test_only_the_marked_keys_of_a_message_are_reworded():
    value = "<'user'> or 'user'"
    advice = keyed(t"add <'image'>")
    text = keyed(t"{'env.A':key}: {value} is no <'user'>; {advice}, or <'verify'>")
    assert text == f"env.A: {value} is no 'user'; add 'image', or 'verify'"
    options = option_of_key(ProgramOptions, ContainerOptions)
    assert reworded(text, options) == f"--env A: {value} is no --user; add --image, or 'verify'"
    error = pickle.loads(pickle.dumps(InputError("usage", text)))
    assert (type(error.message), message_parts(error)) == (str, text.parts)


@pytest.fixture(scope="module")
def client():
    pair = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1h"}
    with Simulation(pair, allow_commands=True) as mesh:
        mesh.run_for("5s")
        yield mesh.client("a")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "line", "words"),
    [
        ("service", "memory = 1", "memory: expected"),
        ("service", 'output-size = "much"', "output-size: 'much' is not a size"),
        ("service", 'interval = "soon"', "interval: "),
        ("service", 'turn-timeout = "90y"', "turn-timeout: `turn-timeout` is at most"),
        ("service", 'region = "Atlantis"', "region: "),
        ("service", 'on = "nowhere"', "on: .*nowhere"),
        ("service", 'file = "memory"', "file: there is no 'memory'"),
        ("service", 'user = "root"', "user: `user` applies only .* add `image`"),
        ("standing", 'time-limit = "0s"', "time-limit: "),
        ("standing", "cores = 60", "cores: .*lower `cores`"),
        ("resident", "shm-size = 1", "shm-size: `shm-size` applies only .* add `image`"),
        ("model", 'memory = "0"', "memory: `memory` must be at least"),
        ("model", "only-in-region = true", "only-in-region: .* add `region`"),
    ],
)
def test_an_error_of_a_table_names_its_line_and_key(client, tmp_path, kind, line, words):
    rest = {
        "service": 'program = ["true"]',
        "standing": 'program = ["true"]\non = "b"\npublished = "*"',
        "resident": 'program = ["true"]\non = "b"',
        "model": f'program = "{DIGITS}"',
    }
    (tmp_path / "pyproject.toml").write_text(f"[tool.meshd.{kind}.x]\n{line}\n{rest[kind]}")
    with pytest.raises(MeshError, match=rf"\A\S*toml, line 2: tool.meshd.{kind}.x.{words}"):
        client.diff(tmp_path)
