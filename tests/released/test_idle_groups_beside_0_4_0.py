"""Enough waiting jobs for quiescence, with one guardian of this commit and one of release 0.4.0."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job, Placement
from meshd.scheduler.jobs.guardian.replicator import QUIESCE_FROM
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_guardians_of_two_releases_take_over_all_waiting_jobs(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        mesh.start("old", "--slots", "0", released=True)
        mesh.start("new", "--slots", "0", released=False)
        mesh.start("origin", "--allow-command", "--slots", "1", released=False)
        for here, there in (("origin", "old"), ("origin", "new"), ("new", "old")):
            assert meshd("connect", mesh.address(there), home=tmp_path / here).code == 0
        origin = mesh["origin"]
        until(lambda: sum(row["reachable"] for row in origin.nodes()) == 3, WITHIN_S)
        job = Job(command=["sleep", "55"], sink="new", placement=Placement(nodes=("origin",)))
        names = [origin.submit(job) for _ in range(QUIESCE_FROM + 2)]
        until(lambda: all(len(origin.job(name)["guardians"]) == 3 for name in names), WITHIN_S)
        # A job that ends needs the replies of both releases, which have then carried sessions.
        origin.cancel(names.pop())
        assert meshd("down", home=tmp_path / "origin").code == 0

        def led() -> list[str]:
            rows = (row for node in ("old", "new") for row in mesh.client(node).get("/v1/jobs"))
            return sorted(row["job"] for row in rows if row["status"] == "running")

        until(lambda: led() == sorted(names), WITHIN_S)
        assert "bad-message" not in mesh.logs()
