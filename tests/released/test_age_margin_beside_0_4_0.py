"""A fleet without lasers keeps the age margin of release 0.4.0 while a daemon of it is a member."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from meshd.host.adapters.clock import MissionClock
from meshd.orbits.sky import format_time
from meshd.orbits.sky.timescale import DAY
from tests.cli.conftest import WITHIN_S
from tests.daemon.element_files import omm
from tests.orbits.contacts.polar_trains import T0
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh
from tests.sim.aged_sky import SKY

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_new_daemon_adopts_the_plan_of_an_old_one(tmp_path: Path) -> None:
    (tmp_path / "old.json").write_text(omm(SKY.elements))
    epoch = f"{format_time(T0 + 20 * DAY)}@{format_time(MissionClock().now())}"
    flags = ("--catalog", str(tmp_path / "old.json"), "--stations", "Pole=88,15", "--isl", "none")
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:

        def plan(name: str) -> tuple[str, int]:
            summary = mesh[name].status()["plan"]
            return summary["policy"], summary["contacts"]

        mesh.start("old", *flags, "--epoch", epoch, released=True)
        mesh.start("new", *flags, "--epoch", epoch, released=False)
        assert plan("new")[1] > plan("old")[1] == 0
        mesh.client("new").post("/v1/connect", address=mesh.address("old"))
        until(lambda: plan("new") == plan("old"), WITHIN_S)
