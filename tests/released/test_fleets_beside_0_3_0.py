"""Release 0.3.0 refuses a link policy that it lacks, and says that the policies differ."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import meshd
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_a_policy_that_0_3_0_lacks_is_refused_there_and_reported_at_both_ends(
    tmp_path: Path,
) -> None:
    sky = ("--constellation", "D:900:60:6/2/1", "--stations", "London,Lima")
    with closing(MixedMesh(tmp_path, "0.3.0")) as mesh:
        for rule in ("isl=none", "uplink_rate_bps=1e6", "terrestrial_rate_bps=1e9"):
            with pytest.raises(AssertionError, match=rule.partition("=")[0]):
                mesh.released("links", "London", *sky, "--link", rule)
        mesh.start("old", *sky, "--city", "London", released=True)
        fibre = ("--link", "terrestrial_rate_bps=1e9")
        mesh.start("new", *sky, "--city", "Lima", *fibre, released=False)
        run = meshd("connect", mesh.address("old"), home=tmp_path / "new")
        assert "differ in sky or link policy" in run.err
        assert mesh.logs().count("sky-mismatch") >= 2
