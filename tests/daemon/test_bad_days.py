"""Tests that a daemon reports, and survives, too many clients and a full or locked store."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest
import trio
from trio.to_thread import run_sync

from meshd.client import AsyncMesh, Mesh
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.core import PayloadOffered
from meshd.daemon import driver
from meshd.daemon.api import server
from meshd.daemon.api.schema import ConnectRequest, SendLetterRequest
from meshd.daemon.api.socket_path import find_socket
from meshd.daemon.api.waiting import FOLLOWERS_MAX
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.host.jobfiles.content import BlobSet, Content
from meshd.network.letters import quotas
from protocols.errors import MeshError
from protocols.types import MINUTE
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long


async def request(daemon: Daemon, line: str, more: str = "") -> trio.SocketStream:
    stream = await trio.open_unix_socket(find_socket(daemon.home))
    await stream.send_all(f"{line} HTTP/1.1\r\nHost: x\r\n{more}\r\n".encode())
    return stream


def waiting(daemon: Daemon) -> int:
    return sum(map(len, daemon.driver._subscriptions.values()))


def problems(daemon: Daemon) -> dict[str, str]:
    return {problem.code: problem.message for problem in daemon.api.nodes.status().problems}


async def pair(group: DaemonGroup) -> tuple[Daemon, Daemon]:
    a = await group.up("a")
    b = await group.up("b")
    await a.api.links.connect(ConnectRequest(b.addresses[0]))
    await a.api.letters.send(SendLetterRequest("b", wait_s=60.0), b"first")
    return a, b


async def test_clients_that_wait_take_no_other_place_and_free_theirs_at_once(
    group: DaemonGroup,
) -> None:
    a = await group.up("a")
    before = waiting(a)
    crowd = [await request(a, "GET /v1/events?follow=yes") for _ in range(FOLLOWERS_MAX)]
    crowd += [await request(a, f"GET /v1/mail?port=p{n}&wait_s=170") for n in range(100)]
    await until(lambda: waiting(a) == before + len(crowd))
    with pytest.raises(MeshError, match="128 requests of this kind are already waiting"):
        await run_sync(next, Client(a.home).lines("/v1/events?follow=yes"))
    await AsyncMesh(a.home).send("a", b"x", port="p99")
    assert b" 200 " in await crowd[-1].receive_some()
    assert await run_sync(list, Client(a.home).lines("/v1/events"))
    for stream in crowd:
        await stream.aclose()
    await until(lambda: waiting(a) == before)


@pytest.mark.linux("macOS reports a full queue as a refusal")
async def test_clients_beyond_the_queue_of_the_socket_wait_their_turn(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "BACKLOG", 1)
    a = await group.up("a")
    async with trio.open_nursery() as nursery:
        for _ in range(60):
            nursery.start_soon(AsyncMesh(a.home).send, "a", b"x")
    assert a.node.letters.mailbox.ports() == {"inbox": 60}


@pytest.mark.extended
@pytest.mark.parametrize("code", ["disk-full", "store-locked"])
async def test_a_blocked_store_refuses_says_why_and_loses_nothing(
    code: str, group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "STORE_TIMEOUT_S", 0.1)
    a, b = await pair(group)
    own = b.store._connection
    with closing(sqlite3.connect(b.store.path, isolation_level=None)) as other:
        own.execute("PRAGMA busy_timeout = 10")
        if code == "disk-full":
            own.execute("PRAGMA max_page_count = 1")
        else:
            other.execute("BEGIN IMMEDIATE")
        for body, expected in ((bytes(100_000), "not-stored"), (b"refused", code)):
            with pytest.raises(MeshError) as refusal:
                await b.api.letters.send(SendLetterRequest("b"), body)
            assert refusal.value.code == expected
        assert b.api.nodes.status().store == code and code in problems(b)
        await a.api.letters.send(SendLetterRequest("b"), b"later")
        await until(lambda: [letter.refused for letter in a.api.letters.pending()] == [code])
        own.execute("PRAGMA max_page_count = 100000")
    await until(lambda: not a.api.letters.pending() and not b.api.letters.pending())
    await group.kill("b")
    unread = (await group.up("b")).node.letters.mailbox.unread("inbox")
    assert sorted(stored.letter.body for _, stored in unread) == [
        bytes(100_000),
        b"first",
        b"later",
    ]


@pytest.mark.extended
async def test_a_sender_hears_of_a_full_port(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quotas, "LANE_LETTERS_MAX", 1)
    (a, b) = await pair(group)
    warnings = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(AsyncMesh(a.home).send, "b", b"second", warn=warnings.append))
        await until(lambda: bool(warnings))
        assert "[port-full]" in warnings[0] and "'inbox'" in problems(b)["mailbox-full"]
        await AsyncMesh(a.home).send("b", b"x", port="other")
        await b.api.letters.take(1)
    assert [letter.body for letter in await run_sync(Mesh(b.home).read)] == [b"second"]


async def test_a_confirmation_is_answered_only_once_it_is_on_disk(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "STORE_TIMEOUT_S", 0.1)
    _, b = await pair(group)
    with closing(sqlite3.connect(b.store.path, isolation_level=None)) as other:
        b.store._connection.execute("PRAGMA busy_timeout = 10")
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(MeshError) as refusal:
            await b.api.letters.take(1)
        assert refusal.value.code == "not-stored"


async def test_refused_messages_are_counted_by_author(group: DaemonGroup) -> None:
    a, b = await pair(group)
    for port in ("job", "guard", "blob", "letter", "report", "parcel"):
        a.driver.post(PayloadOffered(port, b.identity.node_id, port, b"\x91\xa1x", MINUTE))
    await until(lambda: "6 from a refused" in problems(b).get("messages-refused", ""))


async def test_a_blob_that_is_too_large_is_refused_before_it_is_sent(group: DaemonGroup) -> None:
    a = await group.up("a", Config(blobs_max_mb=10))
    blobs = BlobSet()
    blobs.add(Content.of(bytes(20 << 20)))
    with pytest.raises(MeshError, match="--blobs-max-mb"):
        await run_sync(upload, Client(a.home), blobs, lambda *sent: pytest.fail("it was sent"))
    async with await request(a, "PUT /v1/blobs", f"Content-Length: {2 << 30}\r\n") as stream:
        assert b" 413 " in await stream.receive_some()
    assert (await AsyncMesh(a.home).status())["blob_bytes"] == a.blobs.ledger.overhead_bytes
