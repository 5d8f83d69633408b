"""Q-routing (Boyan and Littman, 1994), as a routing rule to copy and change."""

import struct
from random import Random

from meshd.routing.own_rule import RoutingView
from meshd.routing.rule_instance import HopReport

LEARNING_RATE = 0.5
"""The weight of a new measurement in an estimate."""

HOP_S = 0.025
"""The time, in seconds, that a first estimate allows for each hop of the shortest path."""

UNREACHABLE_S = 60.0
"""The estimate, in seconds, for a destination to which no path is known."""


class QRouting:
    """Sends each packet to the neighbour with the least estimated time to its destination."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.q: dict[tuple[int, int], float] = {}  # seconds, by neighbour and destination

    def __call__(self, view: RoutingView, here: int, destination: int) -> int | None:
        times = self.estimates(view, here, destination)
        least = min(times.values(), default=None)
        best = [peer for peer, seconds in times.items() if seconds == least]
        return self.rng.choice(best) if best else None

    def reply(self, view: RoutingView, here: int, neighbour: int, destination: int) -> bytes:
        """Tell the previous hop how long its packet will still take from here."""
        times = [0.0] if here == destination else self.estimates(view, here, destination).values()
        return struct.pack("!f", min(times, default=UNREACHABLE_S))

    def on_hop(self, view: RoutingView, here: int, hop: HopReport) -> None:
        """Move an estimate towards the time of the hop plus the neighbour's own estimate."""
        key = hop.neighbour, hop.destination
        if hop.reply is not None and key in self.q:
            (remaining,) = struct.unpack("!f", hop.reply)
            self.q[key] += LEARNING_RATE * (hop.took_ns / 1e9 + remaining - self.q[key])

    def estimates(self, view: RoutingView, here: int, destination: int) -> dict[int, float]:
        """Return the estimated time to the destination through each neighbour."""
        peers = [p for p in view.neighbours(here) if p == destination or not view.is_station(p)]
        for peer in peers:
            if (peer, destination) not in self.q:
                path = view.shortest_path(peer, destination)
                self.q[peer, destination] = HOP_S * len(path) if path else UNREACHABLE_S
        return {peer: self.q[peer, destination] for peer in peers}
