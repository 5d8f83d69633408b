"""Tests of the driver's event loop: backpressure and the ordering of commits."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.core import (
    BlobKept,
    BlobWanted,
    BootstrapAddressChanged,
    Effect,
    FrameReceived,
    LinkDown,
    Note,
    Persist,
    ReleaseBlob,
    RunShard,
)
from meshd.daemon.driver import INBOX_BYTES_MAX, INBOX_FRAMES_MAX, Driver, NodePorts
from meshd.node.node import Node, NodeConfig
from protocols.types import SECOND, Instant, LinkId, NodeId
from sim.engine.host import MemoryBlobStore
from sim.engine.identity import modelled_authenticator, modelled_signer, modelled_verifier
from sim.engine.random_streams import random_stream
from tests.daemon.conftest import until

ME = NodeId("me")
"""The id of the node under test."""


class Stub:
    """A fake for the node's ports, with a frozen clock and a store that records its commits.

    Commits block until `gate` is set. Any use of links or workers fails the test.
    """

    def __init__(self) -> None:
        self.commits: list[list[tuple[str, bytes | None]]] = []
        self.gate = trio.Event()

    def now(self) -> Instant:
        return 1_000 * SECOND

    def real_seconds_until(self, instant: Instant) -> float:
        return max(0.0, (instant - self.now()) / SECOND)

    def open(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        raise AssertionError(node)

    def close(self, link: LinkId, code: str) -> None:
        raise AssertionError(code)

    def send(self, link: LinkId, frame: bytes) -> None:
        raise AssertionError(link)

    def run(self, shard: RunShard) -> None:
        raise AssertionError(shard)

    def stop(self, run: str) -> None:
        raise AssertionError(run)

    def load(self) -> tuple[tuple[str, bytes], ...]:
        return ()

    async def commit(self, rows: list[tuple[str, bytes | None]]) -> None:
        await self.gate.wait()
        self.commits.append(rows)


def new_driver() -> Driver:
    node = Node(
        NodeConfig(ME, "me"),
        random_stream(1, "me"),
        modelled_signer(ME),
        modelled_verifier(),
        modelled_authenticator(ME),
    )
    return Driver(node)


def ports_of(stub: Stub) -> NodePorts:
    return NodePorts(stub, stub, stub, MemoryBlobStore(), stub)


@pytest.mark.parametrize(
    ("frame", "capacity"), [(b"x", INBOX_FRAMES_MAX), (bytes(1 << 18), INBOX_BYTES_MAX >> 18)]
)
async def test_a_full_inbox_holds_links_back_until_the_node_has_caught_up(
    frame: bytes, capacity: int
) -> None:
    driver = new_driver()
    stub = Stub()
    sent = 0

    async def link() -> None:
        nonlocal sent
        while sent < 3 * capacity:
            await driver.wait_for_capacity()
            driver.post(FrameReceived(LinkId(1), frame))
            sent += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(link)
        await trio.testing.wait_all_tasks_blocked()
        assert (sent, driver.inbox_full) == (capacity, 1)
        driver.post(LinkDown(LinkId(1), "peer-closed"))  # there is always room for other events
        stub.gate.set()
        nursery.start_soon(driver.run, ports_of(stub))
        await until(lambda: driver.handled >= 3 * capacity + 2)
        assert sent == 3 * capacity
        nursery.cancel_scope.cancel()


async def committed(*performed: list[Effect]) -> list[bytes | None]:
    """Return the values written to the row `key` when these effects arrive during a slow commit.

    The last effect must be a `Persist`.
    """
    stub = Stub()
    last = performed[-1][-1]
    driver = new_driver()
    stub.gate.set()
    assert isinstance(last, Persist)
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports_of(stub))
        stub.gate = trio.Event()
        for effects in performed:
            driver._perform(effects)
        stub.gate.set()
        await until(lambda: any((last.key, last.value) in rows for rows in stub.commits))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return [value for rows in stub.commits for key, value in rows if key == "key"]


async def test_rows_are_committed_in_the_order_of_their_events() -> None:
    """Two batches wait for one slow commit: the later value of a key must win."""
    values = [str(number).encode() for number in range(20)]
    assert await committed(*([Persist("key", value)] for value in values)) == values


async def test_all_rows_of_an_event_are_in_one_commit() -> None:
    """If an event's second row went into a later commit, it would overwrite a newer value."""
    first: list[Effect] = [Persist("other", b""), Note("between", {}), Persist("key", b"older")]
    assert await committed(first, [Persist("key", b"newer"), Persist("last", b"")]) == [
        b"older",
        b"newer",
    ]


@pytest.mark.parametrize("is_wanted_again", [False, True])
async def test_a_release_that_waits_for_a_commit_yields_to_a_later_claim(is_wanted_again) -> None:
    stub = Stub()
    ports = ports_of(stub)
    cid = ports.blobs.hold(b"a model")
    driver = new_driver()
    stub.gate.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports)
        await driver.submit(BlobKept(cid, True))
        stub.gate = trio.Event()
        driver.post(BlobKept(cid, False))
        if is_wanted_again:
            driver.post(BlobWanted(cid, NodeId("other"), SECOND))
            await until(lambda: driver.node.blobs.pins.counts.get(cid) and not driver._inbox)
        stub.gate.set()
        await driver.submit(BootstrapAddressChanged(NodeId("friend"), "", False))
        driver._perform([ReleaseBlob(last := ports.blobs.hold(b"last in the disk's queue"))])
        await until(lambda: ports.blobs.size(last) is None)
        assert (ports.blobs.size(cid) is not None) == is_wanted_again
        nursery.cancel_scope.cancel()


async def test_no_event_is_handled_before_the_first_commit_is_on_disk() -> None:
    """The first commit reserves the sequence numbers that later events use."""
    stub = Stub()
    driver = new_driver()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(driver.run, ports_of(stub))
        driver.post(LinkDown(LinkId(1), "peer-closed"))
        await trio.testing.wait_all_tasks_blocked()
        assert (driver.handled, stub.commits) == (1, [])
        stub.gate.set()
        await until(lambda: driver.handled > 1)
        sequence, ledger_head = stub.commits[0]
        assert (sequence, ledger_head[0]) == (("sequence", b"1000"), "usage/head")
        nursery.cancel_scope.cancel()


async def test_a_command_is_on_disk_when_its_submission_returns() -> None:
    stub = Stub()
    driver = new_driver()
    returned = trio.Event()
    stub.gate.set()

    async def submit() -> None:
        await driver.submit(BootstrapAddressChanged(NodeId("friend"), "", False))
        returned.set()

    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports_of(stub))
        stub.gate = trio.Event()
        nursery.start_soon(submit)
        await trio.testing.wait_all_tasks_blocked()
        assert not returned.is_set()
        stub.gate.set()
        await returned.wait()
        assert any(key.endswith("friend") for rows in stub.commits for key, _ in rows)
        nursery.cancel_scope.cancel()


async def test_a_condition_is_checked_after_events_were_handled() -> None:
    stub = Stub()
    driver = new_driver()
    stub.gate.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports_of(stub))
        handled = driver.handled
        assert not await driver.wait_until(lambda: driver.handled > handled, within_s=0.01)
        nursery.start_soon(driver.wait_until, lambda: driver.handled > handled)
        await trio.testing.wait_all_tasks_blocked()
        driver.post(LinkDown(LinkId(1), "peer-closed"))
        assert await driver.wait_until(lambda: driver.handled > handled, within_s=5)
        nursery.cancel_scope.cancel()
