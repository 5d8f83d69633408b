"""Sends a request to a real daemon as a libp2p client would."""

from __future__ import annotations

from typing import Any

import trio

from meshd.daemon.daemon import Daemon
from protocols.blob import Chunk
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get
from protocols.join import JOIN_PROTOCOL, Join
from protocols.types import NodeId
from tests.host.adapters.client_harness import call

STRANGER = NodeId("12D3KooWStranger")
"""The peer id of the test client, which is not a member of the mesh."""


async def ask(daemon: Daemon, *messages: Any, peer: NodeId = STRANGER) -> Any:
    """Send one request on a libp2p client stream of the daemon and return its only response."""
    protocols = {Get: BLOB_PROTOCOL, Chunk: BLOB_PROTOCOL, Join: JOIN_PROTOCOL}
    async with trio.open_nursery() as nursery:
        protocol = protocols.get(type(messages[-1]), JOB_PROTOCOL)
        caller = call(nursery, daemon.requests, protocol, peer)
        await caller.send(*messages)
        await caller.stream.send_eof()
        (answer,) = await caller.answer()
    return answer
