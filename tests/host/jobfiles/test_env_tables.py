"""The variables of a job file arrive as written, and a key that strays among them is reported."""

import pytest

from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError

COMMAND = 'command = ["true"]\n'


def read(folder, text):
    (folder / "job").write_text(text)
    return read_job(folder / "job")


@pytest.mark.parametrize(
    "text",
    [
        COMMAND + "estimate_s = 1.50\n[env]\nV = 3.10\nRATE = 1e-3",
        "[stages.a]\n" + COMMAND + "estimate_s = 1.50\nenv.V = 3.10\nenv.RATE = 1e-3",
        '{"command": ["true"], "estimate_s": 1.50, "env": {"V": 3.10, "RATE": 1e-3}}',
    ],
)
def test_a_float_keeps_its_digits(tmp_path, text):
    (work,) = read(tmp_path, text).job.works.values()
    assert (work.env, work.estimate_s) == ({"V": "3.10", "RATE": "1e-3"}, 1.5)


def test_an_integer_keeps_its_digits(tmp_path):
    job = read(tmp_path, COMMAND + "env = { X_DAY = 7, DAY = 2024_01, MASK = 0x10 }").job
    assert job.env == {"X_DAY": "7", "DAY": "2024_01", "MASK": "0x10"}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (COMMAND + "[env]\nshards = 4", "line 3: 'shards' is below [env]"),
        (COMMAND + "[env]\nmemory_mb = 4", "move it into [limits]"),
        (f"[stages.a]\n{COMMAND}[stages.a.env]\nshards = 4", "move it into [stages.a]"),
    ],
)
def test_a_doubtful_variable_has_a_warning(tmp_path, text, words):
    (warning,) = read(tmp_path, text).warnings
    assert words in warning


@pytest.mark.parametrize("env", ["env = { shards = 4 }", "[env]\nSHARDS = -4"])
def test_a_deliberate_variable_has_no_warning(tmp_path, env):
    assert read(tmp_path, COMMAND + env).warnings == []


def test_a_refusal_names_the_misplaced_key(tmp_path):
    with pytest.raises(InputError, match=r"'command' is below .* above the first table"):
        read(tmp_path, "[env]\n" + COMMAND)
