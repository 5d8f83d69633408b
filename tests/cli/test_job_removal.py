"""Tests the removal of jobs from the command line and from Python, and the space that it frees."""

from pathlib import Path

import pytest

from meshd.client import Mesh
from protocols.errors import MeshError
from tests.cli.conftest import Homes, meshd

pytestmark = pytest.mark.long


def results_on_disk(home: Path) -> dict[str, str]:
    """Return the advice that `meshd disk` gives for the results of each job."""
    parts = meshd("disk", "--json", home=home).json["parts"]
    return {part["name"]: part["advice"] for part in parts if part["kind"] == "job-results"}


def test_removed_jobs_leave_the_account_of_the_disk(daemons: Homes, tmp_path: Path) -> None:
    home = daemons["alice"]
    file = tmp_path / "job.toml"
    for name in ("rm-one", "rm-two"):
        file.write_text(f'name = "rm"\nkind = "command"\ncommand = ["echo", "{name}"]\n')
        run = meshd("job", "submit", str(file), "--id", name, home=home)
        assert run.code == 0, run
    assert results_on_disk(home)["rm-one"] == "meshd job rm rm-one"
    assert "results of job" in meshd("disk", home=home).out

    removed = Mesh(home).remove_job("rm-one")
    assert (removed["job"], removed["results"], removed["bytes"]) == ("rm-one", 1, 7)
    assert results_on_disk(home).keys() & {"rm-one", "rm-two"} == {"rm-two"}
    with pytest.raises(MeshError) as refused:
        Mesh(home).remove_job("rm-one")
    assert refused.value.code == "unknown-job"

    assert "--force needs the ids" in meshd("job", "rm", "--ended", "--force", home=home).err
    assert "removed rm-two with 1 result" in meshd("job", "rm", "--ended", home=home).out
    assert "rm-two" not in results_on_disk(home)
