"""Tests of the driver's event loop: backpressure, the ordering of commits, and delayed acks."""

import pytest
import trio
import trio.testing

import protocols
from meshd.core import (
    BlobKept,
    BlobWanted,
    BootstrapAddressChanged,
    CloseLink,
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    Note,
    Persist,
    ReadBlob,
    ReadRows,
    ReleaseBlob,
    RowsRead,
    SendFrame,
)
from meshd.daemon.delayed_acks import ACK_DELAY_NS, DELAYED_ACKS_MAX
from meshd.daemon.driver import INBOX_BYTES_MAX, INBOX_FRAMES_MAX, Driver
from meshd.network.blobs.disk_effects import BATCH_READS_MAX
from protocols.errors import MeshError
from protocols.forward import Accepted, Packet
from protocols.priority import Priority
from protocols.types import SECOND, Instant, LinkId, NodeId, PacketId
from sim.invariants.leftovers import owner_counts
from tests.daemon.conftest import until
from tests.daemon.stub_ports import ME, Stub, new_driver, ports_of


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


async def test_a_window_of_pieces_enters_the_inbox_in_batches() -> None:
    stub = Stub()
    ports = ports_of(stub)
    cid = ports.blobs.hold(b"a model")
    driver = new_driver()
    stub.gate.set()
    reads = [ReadBlob(PacketId(f"{n}"), cid, 0, 1, NodeId("far"), SECOND) for n in range(100)]
    push = ReadBlob(PacketId("push"), cid, 0, 99, NodeId("far"), SECOND, whole=True)
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports)
        driver.set_paused(still=True)
        driver.effects.perform([*reads, push, ReleaseBlob(cid, evicts=True)])
        await until(lambda: bool(driver.unhandled))
        first = [each.packet for each in (*reads[:BATCH_READS_MAX], push)]
        assert [event.packet for event in driver.unhandled] == first
        assert ports.blobs.size(cid)
        driver.set_paused(still=False)
        await until(lambda: driver.handled > len(reads) + 1)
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
            driver.effects.perform(effects)
        stub.gate.set()
        await until(lambda: any((last.key, last.value) in rows for rows in stub.commits))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return [value for rows in stub.commits for key, value in rows if key == "key"]


async def test_a_read_sees_the_rows_that_wait_for_a_blocked_store() -> None:
    stub = Stub()
    driver = new_driver()
    stub.gate.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports_of(stub))
        stub.gate = trio.Event()
        driver.effects.perform([Persist("a", b"1"), Persist("b", b"1")])
        await trio.testing.wait_all_tasks_blocked()
        driver.effects.perform([Persist("b", b"2")])
        read = await driver.read_rows(("a", "b", "c"))
        assert read.rows == (("a", b"1"), ("b", b"2"), ("c", None))
        nursery.cancel_scope.cancel()


async def test_a_read_of_a_damaged_database_is_answered_and_ends_no_daemon(monkeypatch) -> None:
    async def fail(keys):
        raise MeshError("store-failed", "the database is malformed")

    driver = new_driver()
    stub = Stub()
    monkeypatch.setattr(stub, "read", fail)
    async with trio.open_nursery() as nursery:
        driver.effects.attach(ports_of(stub), nursery)
        driver.effects.perform([ReadRows(("job/a",))])
    assert RowsRead((("job/a", b""),)) in driver.unhandled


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


async def test_a_release_waits_for_the_rows_of_earlier_events() -> None:
    stub = Stub()
    ports = ports_of(stub)
    driver = new_driver()
    stub.gate.set()
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run, ports)
        stub.gate = trio.Event()
        cid = ports.blobs.hold(b"the input of a job whose end is not stored yet")
        driver.effects.perform([Persist("job", None)])
        await trio.testing.wait_all_tasks_blocked()
        driver.effects.perform([ReleaseBlob(cid)])
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert ports.blobs.size(cid) is not None
        stub.gate.set()
        await until(lambda: ports.blobs.size(cid) is None)
        nursery.cancel_scope.cancel()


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
            await until(lambda: owner_counts(driver.node).get(cid) and not driver._inbox)
        stub.gate.set()
        await driver.submit(BootstrapAddressChanged(NodeId("friend"), "", False))
        driver.effects.perform([ReleaseBlob(last := ports.blobs.hold(b"last in the disk's queue"))])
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
        sequence, *others = stub.commits[0]
        assert sequence == ("sequence", b"1000")
        assert [key for key, _ in others] == ["steady-clock", "usage/head"]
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


LINK = LinkId(1)
"""The link on which the tests of delayed acknowledgements receive packets."""

ACK = SendFrame(LINK, protocols.LINK.encode(Accepted(PacketId("a-packet"), 1)))
"""The effect that acknowledges the packet of those tests."""


class Wire(Stub):
    """Ports that record what is done to links, with a clock that follows trio's."""

    def __init__(self) -> None:
        super().__init__()
        self.done: list[Effect] = []
        self.answer: list[Effect] = []
        self.driver = Driver(new_driver().node, ack_delay_ns=ACK_DELAY_NS)

    def now(self) -> Instant:
        return 1_000 * SECOND + round(trio.current_time() * SECOND)

    def send(self, link: LinkId, frame: bytes, priority: Priority = Priority.CONTROL) -> None:
        self.done.append(SendFrame(link, frame, priority))

    def close(self, link: LinkId, code: str) -> None:
        self.done.append(CloseLink(link, code))

    async def receive(
        self, *answer: Effect, priority: Priority = Priority.CONTROL, size: int = 100
    ) -> None:
        """Post a packet to which the node responds with `answer`, and let the driver handle it."""
        self.answer = list(answer)
        packet = Packet(PacketId("a-packet"), ME, ME, "p", bytes(size), 0, 1, 1, priority=priority)
        self.driver.post(FrameReceived(LINK, protocols.LINK.encode(packet)))
        await trio.testing.wait_all_tasks_blocked()


@pytest.fixture
async def wire(
    mock_clock: trio.testing.MockClock, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> Wire:
    """Return the ports of a running driver whose node responds to frames as the test says."""
    wire = Wire()
    wire.gate.set()
    await nursery.start(wire.driver.run, ports_of(wire))
    handle = wire.driver.node.handle

    def respond(event: Event, now: Instant) -> list[Effect]:
        return wire.answer if isinstance(event, FrameReceived) else handle(event, now)

    monkeypatch.setattr(wire.driver.node, "handle", respond)
    return wire


@pytest.mark.parametrize("following", [SendFrame(LINK, b"reply"), CloseLink(LINK, "leaving")])
async def test_an_acknowledgement_waits_for_the_next_use_of_its_link(
    wire: Wire, following: Effect, mock_clock: trio.testing.MockClock
) -> None:
    elsewhere = SendFrame(LinkId(2), b"forwarded")
    await wire.receive(ACK, elsewhere)
    assert wire.done == [elsewhere]
    await wire.receive(following)
    assert wire.done == [elsewhere, ACK, following]


async def test_later_packets_do_not_prolong_the_delay_of_an_acknowledgement(
    wire: Wire, mock_clock: trio.testing.MockClock
) -> None:
    for _ in range(2):
        await wire.receive(ACK)
        assert wire.done == []
        mock_clock.jump(0.6 * ACK_DELAY_NS / SECOND)
    await trio.testing.wait_all_tasks_blocked()
    assert wire.done == [ACK, ACK]


async def test_only_a_few_acknowledgements_wait_on_a_link(
    wire: Wire, mock_clock: trio.testing.MockClock
) -> None:
    for _ in range(DELAYED_ACKS_MAX):
        await wire.receive(ACK)
    assert wire.done == []
    await wire.receive(ACK)
    assert wire.done == [ACK] * (DELAYED_ACKS_MAX + 1)


@pytest.mark.parametrize(
    ("priority", "size"), [(Priority.BULK, 1), (Priority.INTERACTIVE, 1), (Priority.CONTROL, 5_000)]
)
async def test_other_packets_are_acknowledged_at_once(
    wire: Wire, priority: Priority, size: int
) -> None:
    await wire.receive(ACK, priority=priority, size=size)
    assert wire.done == [ACK]


async def test_the_delay_never_releases_an_acknowledgement_before_its_commit(
    wire: Wire, mock_clock: trio.testing.MockClock
) -> None:
    wire.gate = trio.Event()
    await wire.receive(Persist("key", b""), ACK)
    mock_clock.jump(2 * ACK_DELAY_NS / SECOND)
    await trio.testing.wait_all_tasks_blocked()
    assert wire.done == []
    wire.gate.set()
    await trio.testing.wait_all_tasks_blocked()
    assert wire.done == [ACK]
