"""A driver for a single node, and fake ports to run it with."""

import trio

from meshd.core import RunShard
from meshd.daemon.driver import Driver
from meshd.daemon.node_ports import NodePorts
from meshd.node.node import Node, NodeConfig
from protocols.types import SECOND, Instant, LinkId, NodeId
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.identity import modelled_authenticator, modelled_signer, modelled_verifier
from sim.engine.random_streams import random_stream

ME = NodeId("me")
"""The id of the node under test."""


class Stub:
    """A fake for the node's ports, with a frozen clock and a store that records its commits.

    Commits block until `gate` is set. Any use of links or workers fails the test.
    """

    def __init__(self) -> None:
        self.commits: list[list[tuple[str, bytes | None]]] = []
        self.gate = trio.Event()
        self.damaged_keys: list[str] = []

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

    async def read(self, keys: tuple[str, ...]) -> dict[str, bytes]:
        return {}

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
