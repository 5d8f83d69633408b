"""Counts the passes that a job makes over its data, and tests the checks that remain."""

import os
import zlib
from pathlib import Path

import pytest
from trio.to_thread import run_sync

from meshd.client import Job, Limits, Mesh, Placement
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.daemon import recent_checks
from meshd.daemon.recent_checks import CHECKS_MAX, LARGE_BYTES, RECENT_NS, RecentChecks
from meshd.host.config import Config
from meshd.host.jobfiles.content import SEND_BYTES, BlobSet, Content
from protocols.cid import Hasher
from protocols.errors import MeshError
from tests.daemon.conftest import until
from tests.host.adapters.damaged_blobs import flip

SIZE = 20_000_000
"""The size of a job's input and output, at which a client asks the daemon before it uploads."""


class Passes:
    """Counts the bytes that all daemons and clients of this process hash or checksum."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._hashed: list[int] = []
        self._summed: list[int] = []
        update = Hasher.update
        crc32 = zlib.crc32

        def counted_update(hasher, data):
            self._hashed.append(len(data))
            update(hasher, data)

        def counted_crc32(data, value=0):
            self._summed.append(len(data))
            return crc32(data, value)

        monkeypatch.setattr(Hasher, "update", counted_update)
        monkeypatch.setattr(zlib, "crc32", counted_crc32)

    def count(self) -> dict[str, int]:
        return {"sha": round(sum(self._hashed) / SIZE), "crc": round(sum(self._summed) / SIZE)}


def run_job(home: Path, node: str, source: Path) -> Path:
    mesh = Mesh(home)
    placement = Placement(nodes=[node])
    command = ("tail", "-c", "+2")
    limits = Limits(output_mb=50)
    job = mesh.submit(
        Job(command=command, input=source, split="whole", placement=placement, limits=limits)
    )
    mesh.wait(job)
    return mesh.save_result(job, source.parent / "out")[0]


@pytest.mark.long
@pytest.mark.parametrize(("node", "sha", "crc"), [("a", 4, 5), ("b", 6, 9)])
async def test_a_job_makes_the_passes_that_the_design_lists(
    group, tmp_path, monkeypatch, node, sha, crc
):
    """Fewer would mean a lost check. The table is in docs/design/jobs.md."""
    monkeypatch.setattr(recent_checks, "RECENT_NS", 1_000 * RECENT_NS)
    a = await group.up("a", Config(name="a", allow_command=True))
    if node == "b":
        b = await group.up("b", Config(name="b", allow_command=True))
        group.join(a, b)
        await until(lambda: b.identity.node_id in a.node.cluster.directory.members)
    data = os.urandom(SIZE)
    (tmp_path / "input").write_bytes(data)
    passes = Passes(monkeypatch)
    output = await run_sync(run_job, a.home, node, tmp_path / "input")
    assert passes.count() == {"sha": sha, "crc": crc}
    assert output.read_bytes() == data[1:]


@pytest.mark.long
@pytest.mark.parametrize("offset", [0, LARGE_BYTES - 1])
async def test_a_bit_that_flips_just_after_a_verification_reaches_no_client(group, offset):
    a = await group.up("a")
    client = Client(a.home)
    data = os.urandom(LARGE_BYTES)
    cid = await run_sync(client.put_blob, data)
    assert await run_sync(client.blob, cid) == data
    flip(a.blobs, cid, offset)
    received: list[bytes] = []
    with pytest.raises(MeshError) as failure:
        await run_sync(received.extend, client.blob_chunks(cid))
    assert failure.value.code == "blob-damaged"
    assert data[:offset].startswith(b"".join(received))


@pytest.mark.long
@pytest.mark.linux("only its sendfile takes a Unix socket")
async def test_a_large_range_of_a_file_is_sent_without_being_read(group, tmp_path, monkeypatch):
    a = await group.up("a")
    data = os.urandom(2 * SEND_BYTES)
    (tmp_path / "input").write_bytes(data)
    blobs = BlobSet()
    cid = blobs.add(Content.of(tmp_path / "input").between(3, len(data) - 4))
    monkeypatch.delattr(Content, "chunks")
    reports = []
    await run_sync(upload, Client(a.home), blobs, lambda sent, total: reports.append(sent))
    assert a.blobs.get(cid) == data[3:-4]
    assert reports == [SEND_BYTES, len(data) - 7]


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda path: path.write_bytes(b"x" * 3 * SEND_BYTES), "changed"),
        (lambda path: os.truncate(path, 2 * SEND_BYTES + 1), "shorter"),
    ],
)
async def test_a_file_that_changes_during_its_upload_fails_it(group, tmp_path, change, words):
    a = await group.up("a")
    path = tmp_path / "input"
    path.write_bytes(bytes(3 * SEND_BYTES))
    blobs = BlobSet()
    blobs.add(Content.of(path))
    with pytest.raises(MeshError, match=words) as failure:
        await run_sync(upload, Client(a.home), blobs, lambda sent, total: change(path))
    assert failure.value.code == "unreadable-file"


def test_only_a_bounded_number_of_recent_checks_of_large_blobs_count():
    checks = RecentChecks()
    checks.add("small", LARGE_BYTES - 1, 5)
    assert not checks.has("small", 5)
    for number in range(CHECKS_MAX + 1):
        checks.add(str(number), LARGE_BYTES, 5)
    assert not checks.has("0", 5)
    times = (4, 5, 4 + RECENT_NS, 5 + RECENT_NS)
    assert [checks.has("1", now) for now in times] == [False, True, True, False]
