"""Tests what a daemon reports about its disk space, and about damage to its blobs."""

import os

import pytest
import trio
from trio.to_thread import run_sync

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.core import BlobsHeld, OwnerKind
from meshd.daemon.api.schema.blobs import BlobOwner
from meshd.daemon.handlers.disk import DiskApi
from meshd.host.adapters.home_folder import resident_folder
from protocols.cid import cid_of
from protocols.errors import MeshError
from tests.daemon.conftest import DaemonGroup, until
from tests.host.adapters.damaged_blobs import flip


async def test_the_parts_name_their_purposes_and_add_up_to_what_du_says(group: DaemonGroup) -> None:
    a = await group.up("a")
    client = Client(a.home)
    await run_sync(Mesh(a.home).publish, "camera/1", os.urandom(40_960))
    kept = a.blobs.put(os.urandom(20_480))
    await run_sync(lambda: client.post(f"/v1/blobs/{kept}/keep", kept=True))
    a.blobs.release(a.blobs.put(b"cached"))
    a.blobs.write(kept[:10] + "a" * 49, 0, b"piece", 1_000)
    (a.home / "environments").mkdir(exist_ok=True)
    (a.home / "environments" / "file").write_bytes(b"linked twice")
    (a.home / "environments" / "link").hardlink_to(a.home / "environments" / "file")
    totals = set()
    for _ in range(3):  # A commit may grow the database's log between the two measurements.
        usage = await DiskApi(a.context).usage()
        du = await trio.run_process(["du", "-sk", a.home], capture_stdout=True)
        totals.add(int(du.stdout.split()[0]) - -(-usage.bytes // 1024))
    assert 0 in totals
    counts = {part.kind: part.count for part in usage.parts}
    expected = {"files": 1, "kept": 1, "cache": 1, "transfers": 2, "environments": 1}
    assert counts.items() >= expected.items() and counts["database"]
    assert (usage.parts[0].bytes, usage.parts[0].advice) == (40_960, "meshd file rm PATTERN")


async def test_the_advice_names_no_missing_log_and_no_job_for_an_upload(group: DaemonGroup) -> None:
    a = await group.up("a")

    async def advice_for(kind: str) -> set[str]:
        usage = await DiskApi(a.context).usage()
        return {part.advice for part in usage.parts if part.kind == kind}

    (a.home / "daemon.log").write_text("current")
    assert await advice_for("logs") == {""}
    (a.home / "daemon.log.1").write_text("earlier")
    assert await advice_for("logs") == {"", "delete daemon.log.1"}
    await run_sync(lambda: Client(a.home).put_blob(os.urandom(20_480), temporary=True))
    assert await advice_for("programs-and-inputs") == {"freed within 10 minutes"}


async def test_the_folder_of_a_resident_program_is_named(group: DaemonGroup) -> None:
    a = await group.up("a")
    folder = resident_folder(a.home, "tide-gauge-0123456789abcdef")
    folder.mkdir(parents=True)
    (folder / "readings.db").write_bytes(os.urandom(20_480))
    usage = await DiskApi(a.context).usage()
    (part,) = (part for part in usage.parts if part.kind == "resident-folder")
    assert (part.name, part.count) == ("tide-gauge", 1)
    assert part.advice.endswith("meshd resident rm tide-gauge --here")


async def test_a_damaged_file_is_reported_once_and_repaired_by_publishing_it_again(
    group: DaemonGroup,
) -> None:
    a = await group.up("a")
    data = os.urandom(600_000)
    cid = (await run_sync(Mesh(a.home).publish, "camera/1", data))["cid"]
    flip(a.blobs, cid, len(data) - 1)
    for _ in range(2):
        with pytest.raises(MeshError, match="store it again") as refused:
            await run_sync(Client(a.home).blob, cid)
        assert refused.value.code == "blob-damaged"
    await until(lambda: cid not in a.node.blobs.pins)
    await run_sync(Mesh(a.home).publish, "camera/1", data)
    assert await run_sync(Client(a.home).blob, cid) == data
    assert a.node.blobs.pins.damaged_count == 1


async def test_the_list_of_blobs_and_the_parts_name_the_owners(group: DaemonGroup) -> None:
    a = await group.up("a")
    data = os.urandom(20_480)
    await run_sync(Client(a.home).put_blob, data)
    await a.driver.submit(BlobsHeld(OwnerKind.MODEL, ("digits", "7"), (cid_of(data),)))
    assert (await DiskApi(a.context).usage()).parts[0].held_by == "model digits"
    for name in ("camera/1", "camera/2"):
        await run_sync(Mesh(a.home).publish, name, data)
    (blob,) = a.api.blobs.all()
    files = BlobOwner("file", ["camera/1", "camera/2"], 2)
    assert blob.held_by == [files, BlobOwner("model", ["digits"], 1)]
