"""Tests of the pipe protocol between the `real` driver's controller and its daemon processes."""

from typing import Any, get_args

import msgspec
import pytest
import trio

from meshd.core import Note, PayloadArrived, PayloadLost, ReportJob
from protocols.errors import MeshError
from protocols.types import JobId, NodeId, PacketId
from sim.drivers.daemons.commands import (
    AnyCommand,
    GetSnapshots,
    SendPacket,
    StartDaemons,
    reply_type,
)
from sim.drivers.daemons.process_channel import (
    MESSAGE_BYTES_MAX,
    CommandRequest,
    DaemonNotification,
    ProcessChannel,
    ToProcess,
)

A = NodeId("a")
"""The id of the node that sends the test messages."""

B = NodeId("b")
"""The id of the node to which the test messages are addressed."""


def test_every_command_has_a_type_of_reply() -> None:
    kinds = get_args(AnyCommand)
    assert {kind.__name__ for kind in kinds} >= {"StartDaemons", "GetSnapshots", "GetJobs"}
    for kind in kinds:
        msgspec.msgpack.Decoder(reply_type(kind))
    assert reply_type(StartDaemons) == tuple[str, ...]


async def test_orders_arrive_as_they_were_sent() -> None:
    here, there = trio.testing.memory_stream_pair()
    orders: list[Any] = [
        StartDaemons(("a", "b")),
        SendPacket(PacketId("p"), "a", B, "app", 3, 4, True),
        GetSnapshots(),
    ]
    out: ProcessChannel[Any] = ProcessChannel(here, here, ToProcess)
    into: ProcessChannel[Any] = ProcessChannel(there, there, ToProcess)
    for number, order in enumerate(orders):
        await out.send(CommandRequest(number, order))
    assert [(await into.receive()).command for _ in orders] == orders
    await here.aclose()
    assert await into.receive() is None


async def test_a_message_cut_short_is_the_end() -> None:
    here, there = trio.testing.memory_stream_pair()
    into: ProcessChannel[Any] = ProcessChannel(there, there, ToProcess)
    await here.send_all(b"\x00\x00\x00\x09half")
    await here.aclose()
    assert await into.receive() is None


async def test_a_message_too_long_is_refused_by_its_head() -> None:
    here, there = trio.testing.memory_stream_pair()
    into: ProcessChannel[Any] = ProcessChannel(there, there, ToProcess)
    await here.send_all((MESSAGE_BYTES_MAX + 1).to_bytes(4, "big"))
    with pytest.raises(MeshError, match="message of"):
        await into.receive()


@pytest.mark.parametrize(
    "happening",
    [
        PayloadArrived(PacketId("p"), A, "app", b"", 1, (A, B), (1, 2)),
        PayloadLost(PacketId("p"), "app", B, "expired", A),
        Note("packet-dropped", {"packet": "p", "code": "expired", "n": 1}),
        ReportJob(JobId("j"), "held", 3, A),
    ],
)
def test_whatever_daemons_tell_is_heard_as_it_was(happening: Any) -> None:
    names = {
        PayloadArrived: "arrived",
        PayloadLost: "lost",
        Note: "note",
        ReportJob: "report",
    }
    heard = DaemonNotification(7, **{names[type(happening)]: happening})
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(heard), type=DaemonNotification)
    assert again.at == 7
    assert again.notification == happening
