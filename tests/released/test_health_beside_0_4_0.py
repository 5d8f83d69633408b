"""Health reports in a mesh with a daemon of release 0.4.0."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import WITHIN_S, meshd
from tests.cli.node_problems import codes, fill
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_report_crosses_an_old_relay_and_its_rows_do_not_stop_an_old_release(
    tmp_path: Path,
) -> None:
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        mesh.start("relay", released=True)
        mesh.start("satellite", "--blobs-max-mb", "4", released=False)
        mesh.start("station", released=False)
        fill(tmp_path / "satellite", tmp_path)
        for name in ("satellite", "station"):
            assert meshd("connect", mesh.address("relay"), home=tmp_path / name).code == 0
        until(lambda: "store-filling" in codes(tmp_path / "station", "satellite"), WITHIN_S)
        assert mesh["relay"].status()["problems"] == []
        assert meshd("nodes", home=tmp_path / "relay").code == 0
        mesh.start("station", released=True)
        assert mesh["station"].status()["problems"] == []
