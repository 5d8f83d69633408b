"""Real daemons move runs of pieces, over emulated links and beside the latest release."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from protocols.bounds import CHUNK_BYTES_MAX
from tests.patience import until
from tests.released.mixed_mesh import LATEST, MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

EMULATED = ("--emulate-rate-mbps", "4000")


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[MixedMesh]:
    """Return the daemons `a`, `r` and `z` of this commit, in a line."""
    with closing(MixedMesh(tmp_path, LATEST)) as mixed:
        for name in "arz":
            mixed.start(name, *EMULATED, released=False)
        for name in "az":
            mixed.client(name).post("/v1/connect", address=mixed.address("r"))
        until(lambda: all(sum(n["reachable"] for n in mixed[x].nodes()) == 3 for x in "az"), 60)
        yield mixed
        for word in ("Traceback", "bad-", "unknown-message", "frame-too-long"):
            assert word not in mixed.logs()


def fetch(
    mesh: MixedMesh, source: str, sink: str, size: int, midway: Callable[[], None] | None = None
) -> None:
    """Move a new blob and check its bytes. Call `midway` once some of it has arrived."""
    data = os.urandom(size)
    cid = mesh.client(source).put_blob(data)
    with closing(mesh.client(sink).lines_of(f"/v1/blobs/{cid}/fetch", node=source)) as rows:
        for row in rows:
            if row["event"] != "progress":
                break
            if midway is not None and size // 16 < row["come"] < size:
                midway()
                midway = None
    assert row["event"] == "stored"
    assert mesh.client(sink).blob(cid) == data


def arrives_in_runs(mesh: MixedMesh, source: str, sink: str) -> bool:
    """Move a blob, and return whether it took fewer frames than it has pieces."""

    def frames() -> int:
        return sum(peer["frames_in"] for peer in mesh.client(sink).get("/v1/peers"))

    before = frames()
    fetch(mesh, source, sink, 256 * CHUNK_BYTES_MAX)
    return frames() - before < 256


def test_blobs_arrive_whole_when_a_relay_dies_in_a_run_and_returns_as_the_latest_release(
    mesh: MixedMesh,
) -> None:
    def replace_relay() -> None:
        os.kill(mesh.facts.pop("r")["pid"], signal.SIGKILL)
        mesh.start("r", released=True)

    until(partial(arrives_in_runs, mesh, "a", "z"), 60)
    fetch(mesh, "a", "z", 160 << 20, replace_relay)
    assert mesh["r"].status()["version"] == LATEST
    for source, sink in ("ar", "rz"):
        fetch(mesh, source, sink, 20 << 20)
