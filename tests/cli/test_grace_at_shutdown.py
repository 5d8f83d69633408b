"""A daemon that shuts down gives its commands their grace period."""

from pathlib import Path

import pytest

from meshd.client import Job, Mesh
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_command_that_outlasts_the_drain_may_still_clean_up(tmp_path: Path) -> None:
    home = tmp_path / "home"
    marks = tmp_path / "marks"
    marks.mkdir()
    script = "cd $0; trap 'sleep 2; touch cleaned; exit' TERM; touch began; sleep 50 & wait"
    up(home, "--allow-command", "--share", f"{marks}:rw")
    try:
        Mesh(home).submit(Job(command=["sh", "-c", script, marks]))
        until((marks / "began").exists, WITHIN_S)
    finally:
        assert meshd("down", home=home).code == 0
    assert (marks / "cleaned").exists()
