"""A daemon says so if it cannot check that a model's name is unused."""

import pytest

from meshd.examples import DIGITS
from tests.cli.conftest import meshd, up


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("isl", ["lattice", "nearest"])
def test_only_a_lattice_warns_that_a_name_may_be_taken(isl, tmp_path):
    up(tmp_path, "--name", "a", "--constellation", "D:20000:55:3/1/0", "--isl", isl)
    try:
        model = str(DIGITS / "digits.onnx")
        served = meshd("model", "serve", model, "--on", "a", "--no-wait", home=tmp_path)
    finally:
        meshd("down", home=tmp_path)
    assert served.code == 0, served
    assert ("also serves a model called digits" in served.err) == (isl == "lattice")
