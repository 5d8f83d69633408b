"""Sends a request to a real daemon as a libp2p client would."""

import time
from pathlib import Path
from typing import Any

import trio

from meshd.daemon.api import auth
from meshd.daemon.daemon import Daemon
from meshd.host.adapters.certificate_authority import CertificateAuthority
from meshd.host.adapters.personal_operator import personal_folder
from protocols.blob import Chunk
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get, Permit
from protocols.join import JOIN_PROTOCOL, Join
from protocols.types import HOUR, Instant, NodeId
from tests.host.adapters.client_harness import call

STRANGER = NodeId("12D3KooWStranger")
"""The peer id of the test client, which is not a member of the mesh."""


def personal_token(home: Path, now: Instant | None = None) -> str:
    """Return a token for jobs and blobs from the personal operator of a home."""
    seed = CertificateAuthority.open(personal_folder(home)).seed()
    return auth.grant(seed, auth.CapabilityBounds((now or time.time_ns()) + HOUR), auth.WORK)


async def ask_with_token(daemon: Daemon, *messages: Any) -> Any:
    """Send a request like `ask`, with a new token from the daemon's personal operator."""
    token = personal_token(daemon.home, daemon.shared.clock.now())
    return await ask(daemon, Permit(token), *messages)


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
