"""Tests that a driver notices a hanging disk, and that nothing waits for that disk for ever."""

import threading
from dataclasses import replace

import pytest
import trio

from meshd.core import BlobsHeld, FlushBlobs, OwnerKind, PayloadOffered, Persist, ReadBlob
from meshd.core.ports import StoreBlocked
from meshd.core.storage import FREE_BYTES_MIN
from protocols.errors import MeshError
from protocols.types import SECOND, NodeId, PacketId
from tests.daemon.stub_ports import Stub, new_driver, ports_of
from tests.patience import HUNG_S


async def started(nursery, **ports):
    """Return a running driver, and its stub with a commit that hangs until the gate is set."""
    stub = Stub()
    stub.gate.set()
    driver = new_driver()
    await nursery.start(driver.run, replace(ports_of(stub), **ports))
    stub.gate = trio.Event()
    return driver, stub


async def test_a_request_ends_with_the_cause_and_the_node_recovers(nursery, autojump_clock):
    driver, stub = await started(nursery)
    driver.effects.perform([Persist("row", b"1")])
    with pytest.raises(MeshError, match="does not finish its writes") as failure:
        await driver.wait_for_commits()
    assert failure.value.code == "not-stored"
    assert driver.node.cluster.own_disk.is_sick
    stub.gate.set()
    await driver.wait_until(lambda: not driver.node.cluster.own_disk.is_sick, within_s=5)
    assert not driver.node.cluster.own_disk.is_sick
    assert driver.store_blocked is None


async def test_work_that_cannot_be_interrupted_is_left_behind(nursery, autojump_clock):
    driver, _ = await started(nursery)
    disk_answers = trio.Event()
    steps = []

    async def upload():
        with trio.CancelScope(shield=True):
            await disk_answers.wait()
        steps.append("written")
        await trio.lowlevel.checkpoint()
        steps.append("published")

    driver.effects.perform([Persist("row", b"1")])
    with pytest.raises(StoreBlocked) as failure:
        await driver.disk.unless_stalled(upload)
    assert failure.value.code == "store-stalled"
    disk_answers.set()
    await trio.sleep(1)
    assert steps == ["written"]


async def test_only_a_disk_in_use_is_probed(nursery, autojump_clock, monkeypatch):
    async def run_at_once(function, **options):
        return function()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_at_once)
    probes = []
    free_bytes = 100 * FREE_BYTES_MIN
    driver, stub = await started(nursery, probe_disk=lambda: probes.append(1) or free_bytes)
    stub.gate.set()
    await trio.sleep(60)
    probes.clear()
    await trio.sleep(3_600)
    assert probes == []
    free_bytes = 0
    driver.effects.perform([Persist("row", b"1")])
    await trio.sleep(3)
    assert driver.node.cluster.own_disk.is_sick
    assert driver.store_blocked is None


async def test_a_read_passes_a_write_that_hangs(nursery, mock_clock, monkeypatch):
    mock_clock.rate = 200
    driver, _ = await started(nursery)
    store = driver.ports.blobs
    cid = store.hold(b"a result")
    driver.post(BlobsHeld(OwnerKind.DOWNLOAD, ("a",), (cid,)))
    disk_answers = threading.Event()
    monkeypatch.setattr(store, "flush", disk_answers.wait)
    driver.effects.perform([FlushBlobs()])
    await trio.sleep(1)
    piece_posted = trio.Event()
    monkeypatch.setattr(
        driver._blob_disk,
        "_enqueue",
        lambda e: isinstance(e, PayloadOffered) and piece_posted.set(),
    )
    driver.effects.perform([ReadBlob(PacketId("p"), cid, 0, 8, NodeId("far"), SECOND)])
    monkeypatch.setattr(type(driver.disk), "is_stalled", True)
    try:
        with trio.fail_after(HUNG_S * mock_clock.rate):
            await piece_posted.wait()
    finally:
        disk_answers.set()
