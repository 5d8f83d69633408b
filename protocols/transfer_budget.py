"""A node's memory budget for data in flight, from which every window of a transfer is derived.

Daemons, simulated packets and simulated flows all read their limits here. A node advertises only
the size of its budget, so the proportions are part of the protocol.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property, lru_cache
from math import inf
from typing import NamedTuple

from protocols.bounds import CHUNK_BYTES_MAX
from protocols.features import FEATURE_LISTS_MAX, TRANSFER_MEMORY
from protocols.types import SECOND, Duration

TRANSFER_MEMORY_MB = 64
"""The smallest budget in mebibytes, which any node can be taken to have."""

TRANSFER_MEMORY_MB_MAX = 65_536
"""The largest budget in mebibytes, which fills a link of 1 Tbit/s with a round trip of 130 ms."""

DERIVED_MB_MAX = 2_048
"""The largest budget in mebibytes that a node gets without a setting."""

PRODUCTS_PER_BUDGET = 16
"""Ratio of a derived budget to the largest bandwidth-delay product of the node's links.

A link's window is a quarter of the budget, and a fetch must fill a route of several links.
"""

MEMORY_SHARE = 16
"""Divisor of a node's memory that limits a derived budget. Full buffers take about four budgets."""

DAEMON_THROUGHPUT_BPS = 4e9
"""The data rate that a daemon is assumed to sustain, unless a setting gives another.

Windows that are sized for a laser's rate would flood a daemon, which its CPU limits first.
"""

CONTROL_SHARE = 8
"""Divisor of the custody limits that gives the part reserved for control packets."""


@dataclass(frozen=True, order=True)
class TransferBudget:
    """The limits on data in flight, each of which is proportional to `memory_mb`.

    Budgets are ordered by size. Whatever two nodes share, such as a link, has the `min` of theirs.
    """

    memory_mb: int = TRANSFER_MEMORY_MB

    def scale(self, default_limit: int) -> int:
        """Return the value of a limit under this budget, given its value under the smallest one."""
        return default_limit * self.memory_mb // TRANSFER_MEMORY_MB

    @cached_property
    def custody_bytes(self) -> int:
        """Maximum total payload size of the packets that a node holds in custody."""
        return self.scale(64 << 20)

    @cached_property
    def custody_packets(self) -> int:
        """Maximum number of packets that a node holds in custody."""
        return self.scale(4_096)

    @cached_property
    def data_bytes(self) -> int:
        """The part of `custody_bytes` that is not reserved for control packets."""
        return self.custody_bytes - self.custody_bytes // CONTROL_SHARE

    @cached_property
    def data_packets(self) -> int:
        """The part of `custody_packets` that is not reserved for control packets."""
        return self.custody_packets - self.custody_packets // CONTROL_SHARE

    @cached_property
    def bulk_bytes(self) -> int:
        """The part of `custody_bytes` that bulk packets may fill."""
        return self.custody_bytes // 2

    @cached_property
    def bulk_packets(self) -> int:
        """The part of `custody_packets` that bulk packets may fill."""
        return self.custody_packets // 2

    @cached_property
    def link_bytes(self) -> int:
        """Maximum send window of a link: the bytes that the neighbour has not acknowledged."""
        return self.scale(16 << 20)

    @cached_property
    def outbox_bytes(self) -> int:
        """Capacity of a link's send queue. It exceeds the window, as overflow closes the link."""
        return self.scale(20 << 20)

    @cached_property
    def yamux_bytes(self) -> int:
        """Maximum yamux receive window of a high-latency link. It must fit in 32 bits."""
        return min(self.scale(8 << 20), 1 << 31)

    @cached_property
    def server_pieces(self) -> int:
        """Maximum number of served pieces of blobs that the first hop has not acknowledged."""
        return self.scale(24 << 20) // CHUNK_BYTES_MAX

    @cached_property
    def server_peer_pieces(self) -> int:
        """The part of `server_pieces` for one requester, so that it cannot block the others."""
        return self.link_bytes // CHUNK_BYTES_MAX

    @cached_property
    def receiver_pieces(self) -> int:
        """Maximum request window, in pieces. A server queues as many requests for each node."""
        return self.scale(64 << 20) // CHUNK_BYTES_MAX

    @cached_property
    def burst_pieces(self) -> int:
        """Maximum initial request window, in pieces, on a route whose rates are known."""
        return self.scale(6 << 20) // CHUNK_BYTES_MAX

    @property
    def features(self) -> tuple[str, ...]:
        """The features that advertise this budget. The smallest needs none."""
        return () if self == DEFAULT_BUDGET else (f"{TRANSFER_MEMORY}{self.memory_mb}",)


DEFAULT_BUDGET = TransferBudget()
"""The budget of a node that advertises none."""


class PlannedLink(NamedTuple):
    """The data rate and the round-trip time of a link that a node expects to have."""

    rate_bps: float
    rtt_ns: Duration


def derive_memory_mb(
    links: Iterable[PlannedLink], throughput_bps: float | None, node_memory_mb: int
) -> int:
    """Return the budget, in mebibytes, of a daemon or a simulated node that has no setting for it.

    It is `PRODUCTS_PER_BUDGET` times the largest bandwidth-delay product, rounded up to a power of
    two. `DERIVED_MB_MAX` and the node's memory limit it, but never to below `TRANSFER_MEMORY_MB`.

    Args:
        links: The node's planned links.
        throughput_bps: The rate that the node can sustain, which caps each link's; None for any.
        node_memory_mb: The node's memory, or 0 if it is unlimited.
    """
    bits = (min(link.rate_bps, throughput_bps or inf) * link.rtt_ns / SECOND for link in links)
    needed_bytes = PRODUCTS_PER_BUDGET * max(bits, default=0.0) / 8
    size_mb = TRANSFER_MEMORY_MB
    while size_mb < DERIVED_MB_MAX and size_mb << 20 < needed_bytes:
        size_mb *= 2
    if node_memory_mb:
        size_mb = min(size_mb, node_memory_mb // MEMORY_SHARE)
    return max(size_mb, TRANSFER_MEMORY_MB)


@lru_cache(FEATURE_LISTS_MAX)
def budget_in(features: tuple[str, ...]) -> TransferBudget:
    """Return the budget that a node advertises among its features, clamped to the valid range."""
    for name in features:
        size = name.removeprefix(TRANSFER_MEMORY)
        if name.startswith(TRANSFER_MEMORY) and size.isdecimal():
            return TransferBudget(max(TRANSFER_MEMORY_MB, min(int(size), TRANSFER_MEMORY_MB_MAX)))
    return DEFAULT_BUDGET
