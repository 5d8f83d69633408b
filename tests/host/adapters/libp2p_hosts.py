"""Helpers for the link tests, which run real libp2p hosts on loopback and collect their events."""

import gc
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import psutil
import trio
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from meshd.core import Event, FrameReceived, LinkFailed, LinkUp
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.libp2p.host import BoundedTcp, build_host
from meshd.host.adapters.libp2p.links import Libp2pLinks
from protocols.link import PROTOCOL
from protocols.types import LinkId, NodeId
from tests import patience

ANYWHERE = ("/ip4/127.0.0.1/tcp/0",)
"""A listening address on loopback, with a port that the operating system chooses."""


def identity(number: int) -> Identity:
    return Identity.from_seed(bytes([number]) * 32)


@dataclass
class HostUnderTest:
    """A libp2p host under test, with the events that it has posted and their arrival times."""

    links: Libp2pLinks
    events: list[Event]
    times: list[float]
    addresses: tuple[str, ...] = ()
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def node(self) -> NodeId:
        return self.links.identity.node_id

    def of[E](self, kind: type[E]) -> list[E]:
        return [event for event in self.events if isinstance(event, kind)]

    async def event[E](self, kind: type[E], index: int = 0) -> E:
        """Wait for the event of a given type with the given zero-based index, and return it."""
        await until(lambda: len(self.of(kind)) > index)
        return self.of(kind)[index]

    def frames(self) -> list[bytes]:
        return [event.frame for event in self.of(FrameReceived)]


async def until(condition: Callable[[], object], within_s: float = 10.0) -> None:
    with patience.fail_after(within_s):
        while not condition():  # noqa: ASYNC110 - what is waited for is another library's state
            await trio.sleep(0.005)


@asynccontextmanager
async def running_hosts(count: int, **options: Any) -> AsyncIterator[list[HostUnderTest]]:
    """Run `count` hosts on loopback for the duration of the block."""
    hosts = [make_host(number + 1, **options) for number in range(count)]
    async with trio.open_nursery() as nursery:
        for host in hosts:
            host.addresses = await nursery.start(run, host)
        yield hosts
        nursery.cancel_scope.cancel()


def make_host(number: int, listen: tuple[str, ...] = ANYWHERE, **options: Any) -> HostUnderTest:
    events: list[Event] = []
    times: list[float] = []

    def post(event: Event) -> None:
        events.append(event)
        times.append(time.perf_counter())

    return HostUnderTest(Libp2pLinks(identity(number), listen, post, **options), events, times)


async def run(host: HostUnderTest, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
    with host.scope:
        await host.links.run(task_status=task_status)


async def join(a: HostUnderTest, b: HostUnderTest) -> tuple[LinkId, LinkId]:
    """Open a link from `a` to `b`, and return the link's id at each end."""
    ups = len(a.of(LinkUp)), len(b.of(LinkUp))
    a.links.open(b.node, b.addresses)
    return (await a.event(LinkUp, ups[0])).link, (await b.event(LinkUp, ups[1])).link


def open_files() -> int:
    gc.collect()
    return psutil.Process().num_fds()


def tasks() -> int:
    waiting = [trio.lowlevel.current_root_task()]
    count = 0
    while waiting:
        task = waiting.pop()
        count += task is None or task.name != patience.__name__
        for nursery in task.child_nurseries if task else ():
            waiting += nursery.child_tasks
    return count


@asynccontextmanager
async def raw_host(number: int, **options: Any) -> AsyncIterator[Any]:
    """Run a plain libp2p host that is not a mesh node, to act as an untrusted peer."""
    host = (
        build_host(identity(number), BoundedTcp(100), connections_max=100, negotiate_s=5.0)
        if not options
        else new_host(key_pair=create_new_key_pair(bytes([number]) * 32), **options)
    )
    async with host.run([Multiaddr(ANYWHERE[0])]):
        try:
            yield host
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(3):
                await host.close()


async def raw_stream(host: Any, to: HostUnderTest, protocol: str = PROTOCOL) -> Any:
    address = Multiaddr(to.addresses[0].rpartition("/p2p/")[0])
    connection = await host.get_network().dial_addr(address, ID.from_base58(to.node))
    stream = await host.new_stream(ID.from_base58(to.node), [TProtocol(protocol)])
    return stream, connection


async def failure(a: HostUnderTest, node: NodeId, *addresses: str) -> LinkFailed:
    count = len(a.of(LinkFailed))
    a.links.open(node, addresses)
    return await a.event(LinkFailed, count)
