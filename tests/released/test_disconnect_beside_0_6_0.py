"""Removing a standing link between real daemons, of which one runs release 0.6.0."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_the_user_is_told_that_the_earlier_release_dials_again(tmp_path: Path) -> None:
    with closing(MixedMesh(tmp_path, "0.6.0")) as mesh:
        mesh.start("old", released=True)
        mesh.start("new", released=False)
        mesh["old"].connect(mesh.address("new"))
        until(lambda: len(mesh["new"].nodes()) == 2, WITHIN_S)
        assert "will dial again" in meshd("disconnect", "old", home=tmp_path / "new").err
        until(lambda: mesh["new"].status()["peers"] == 1, WITHIN_S)
        assert meshd("disconnect", "new", home=tmp_path / "old").code == 0
        until(lambda: not (mesh["new"].peers() or mesh["new"].status()["links_down"]), WITHIN_S)
        assert "refused-there" not in mesh.logs()
