"""A home with the setting `share` starts under the last release, and keeps its jobs confined."""

from contextlib import closing
from pathlib import Path

import pytest

from meshd.client import Job
from meshd.host.workers.sandbox.support import kernel_support
from tests.released.mixed_mesh import LATEST, MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.linux("the sandbox")]


def test_a_new_home_with_a_share_is_rolled_back_and_upgraded_again(tmp_path: Path) -> None:
    if obstacle := kernel_support().namespace_obstacle:
        pytest.skip(obstacle)
    (tmp_path / "camera").mkdir()
    (tmp_path / "camera/picture").write_text("shared")
    script = f"cat {tmp_path}/camera/picture {tmp_path}/a/identity.key; true"
    with closing(MixedMesh(tmp_path, LATEST)) as mesh:
        first = ("--allow-command", "--share", f"{tmp_path}/camera")
        for flags, released in ((first, False), ((), True), ((), False)):
            mesh.start("a", *flags, released=released)
            assert mesh["a"].status()["sandbox"]["commands"] == "strict"
            assert mesh["a"].run(Job(command=["sh", "-c", script])) == [b"shared"]
