"""Tests that large blobs cross three real hops intact, share the links, and resume after kills."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

from meshd.host.adapters.blob_store import BlobStore
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from tests import patience
from tests.bench.line import MESHD, Line, line

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Line]:
    with line(tmp_path_factory.mktemp("line"), 4) as daemons:
        yield daemons


def get(mesh: Line, cid: str, at: int, source: str = "n0") -> subprocess.Popen[str]:
    command = [*MESHD, "blob", "get", cid, "--from", source, "--json", "--home", str(mesh.home(at))]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def answer_of(fetch: subprocess.Popen[str]) -> Any:
    out, err = patience.communicate(fetch, 90)
    assert fetch.returncode == 0, err
    return json.loads(out)


def partial_bytes(mesh: Line, cid: str, at: int) -> int:
    """Return the size on disk of a blob that the daemon with index `at` has partly fetched."""
    try:
        return (mesh.home(at) / "blobs" / "partial" / cid).stat().st_size
    except FileNotFoundError:
        return 0


@pytest.mark.extended
def test_a_ping_gets_through_while_blobs_cross_three_hops(mesh: Line) -> None:
    blobs = [os.urandom(4_000_000) for _ in range(3)]
    cids = [mesh.client(0).put_blob(data) for data in blobs]
    fetches = [get(mesh, cid, 3) for cid in cids]
    rows = mesh.client(3).post("/v1/ping", node="n0", count=5, interval_s=0.1)["pings"]
    assert all(row["ok"] for row in rows)
    for cid, data, process in zip(cids, blobs, fetches, strict=True):
        assert answer_of(process)["bytes"] == len(data)
        assert mesh.client(3).blob(cid) == data


@pytest.mark.parametrize("victim", [3, 1, 0])
@pytest.mark.extended
def test_a_fetch_outlives_the_kill_of_receiver_relay_and_source(mesh: Line, victim: int) -> None:
    """Bytes that were on disk are not requested again."""
    data = os.urandom(24_000_000)
    cid = mesh.client(0).put_blob(data)
    assert cid == cid_of(data)
    fetch = get(mesh, cid, 3)
    Line.until(lambda: partial_bytes(mesh, cid, 3) > 2_000_000)
    mesh.kill(victim)
    mesh.start(victim)
    if victim == 3:
        out, err = patience.communicate(fetch, 60)
        assert fetch.returncode == 1 and "the same command continues the fetch" in err + out
        Line.until(lambda: mesh.reaches(3, 0))
        fetch = get(mesh, cid, 3)
    answer = answer_of(fetch)
    assert answer["bytes"] == len(data)
    if victim == 3:
        assert answer["resumed_bytes"] > 1_000_000
    assert mesh.client(3).blob(cid) == data


@pytest.mark.extended
def test_an_interrupted_fetch_keeps_its_bytes_and_resumes_from_them(mesh: Line) -> None:
    data = os.urandom(24_000_000)
    cid = mesh.client(0).put_blob(data)
    fetch = get(mesh, cid, 3)
    Line.until(lambda: partial_bytes(mesh, cid, 3) > 2_000_000)
    fetch.send_signal(2)
    _, err = patience.communicate(fetch, 30)
    assert fetch.returncode == 130 and "the daemon's store keeps" in err
    time.sleep(2.0)  # let the bytes that were already in flight arrive
    before = partial_bytes(mesh, cid, 3)
    time.sleep(1.0)
    assert partial_bytes(mesh, cid, 3) == before < len(data)
    assert answer_of(get(mesh, cid, 3))["resumed_bytes"] > 1_000_000


def test_a_fetch_that_ends_at_once_reports_what_it_resumed(mesh: Line) -> None:
    data = os.urandom(3 * CHUNK_BYTES_MAX)
    cid = mesh.client(0).put_blob(data)
    mesh.kill(1)
    store = BlobStore(mesh.home(1) / "blobs", 10**10)
    store.write(cid, 0, data[:CHUNK_BYTES_MAX], len(data))
    store.close(cid, keep=True)
    store.close_database()
    mesh.start(1)
    Line.until(lambda: mesh.reaches(1, 0) and mesh.reaches(0, 3) and mesh.reaches(3, 0))
    assert answer_of(get(mesh, cid, 1))["resumed_bytes"] == CHUNK_BYTES_MAX
