"""The records that tell the packet loop which links a packet crosses, and what each does to it.

`RoutePlanner` computes them ahead of time. Sites are indices, and times are nanoseconds since the
start of the scenario. The packet loop imports this module, so it must not import numpy.
"""

from collections.abc import Container
from typing import TypeAlias

import msgspec

ANY_SITE = -1
"""The far end of an endpoint's own link, which stays one queue whichever satellite serves it."""

NO_TRACE = -1
"""The value of `Hop.trace` for a link that replays no measured trace."""

LinkId: TypeAlias = tuple[int, int]
"""One direction of a link, as (sender, receiver). Hops with the same id share one queue."""

FollowedPaths: TypeAlias = dict[tuple[int, int], dict[tuple[int, ...], int]]
"""The paths of each pair that may still carry packets, each with the time when the pair left it."""


class Hop(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One link of a route: a packet waits in its queue, is sent at its rate, and then travels."""

    link: LinkId
    node: int
    """The site that the packet has reached after this hop.

    If the packet was at that site already, the hop is an endpoint's rate limit and not a router, so
    it does not count against the packet's TTL.
    """
    delay_ns: int
    rate_bps: float
    """The rate at which the queue drains.

    It is 0 while a fault stops the link. A link that has ended has an infinite rate and a loss of
    1, so that its queue is discarded at once.
    """
    loss: float = 0.0
    """Probability that the packet is lost. It is 1 during a handover or an access outage."""
    trace: int = NO_TRACE
    """Index of the `LinkTrace` that this link replays.

    The trace's rate replaces `rate_bps` unless that is 0 or infinite, and its delay and loss are
    added to those of the hop.
    """


class Route(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A path from `source` to `target`, and what its links do to packets in [begin, finish)."""

    source: int
    target: int
    begin: int
    finish: int
    hops: tuple[Hop, ...]
    """The hops in order. There are none if there is no path."""
    is_former: bool = False
    """Whether the pair has left this path. It takes no new packets, but some may be under way."""

    @property
    def sites(self) -> tuple[int, ...]:
        """The sites of the path, including both ends, or () if there is no path."""
        sites = [self.source] if self.hops else []
        for hop in self.hops:
            if hop.node != sites[-1]:
                sites.append(hop.node)
        return tuple(sites)

    @property
    def delay_ns(self) -> int:
        """The one-way delay without queueing, transmission and the delays of measured traces."""
        return sum(hop.delay_ns for hop in self.hops)


class LinkTrace(msgspec.Struct, frozen=True):
    """The measured capacity, delay and loss of a link, each as a series of equal time steps.

    Every series starts with the scenario and repeats when it ends, so the value at time `t` is
    `series[t // step % len(series)]`. No series is empty.
    """

    rate_step_ns: int
    rates_bps: tuple[float, ...]
    """The capacity in each step. Packets wait while it is 0, and at least one rate is positive."""
    delay_step_ns: int
    delays_ns: tuple[int, ...]
    """The one-way delay in each step."""
    losses: tuple[float, ...] = (0.0,)
    """The probability of losing a packet, in steps of `delay_step_ns`."""


def unfollow(followed: FollowedPaths, at: int, needed: Container[tuple[int, ...]]) -> None:
    """Remove the paths that their pairs had left by some time, except those still needed."""
    for paths in followed.values():
        for path, left_at in list(paths.items()):
            if left_at <= at and path not in needed:
                del paths[path]
