"""Sends flows of packets along an emulated line of four sites, and times their arrival."""

from typing import Any

import numpy as np
import pytest

from protocols.types import SECOND
from sim.emulator.network import IpNetwork, LoopSettings
from sim.emulator.routes import RoutePlanner
from sim.emulator.schedule import FollowedPaths, unfollow
from sim.emulator.session import AHEAD_NS
from tests.emulator.icmp_packets import ping
from tests.emulator.sample_planners import planner_of

PACKET_BITS = 10_000

FAST = {"emulator": {"rate": "10Gbps"}}


def cable(ends: str, **keys: Any) -> dict[str, Any]:
    return {"between": list(ends), "light": "0ms", **keys}


def line(**middle: Any) -> dict[str, Any]:
    return {"members": list("abcd"), "cables": [cable("ab"), cable("bc", **middle), cable("cd")]}


class Flow:
    """Packets from one site to another, and the time in seconds at which each has arrived."""

    def __init__(
        self, planner: RoutePlanner, ends: Any = "ad", sent_s: Any = (0,) * 800, seconds: int = 12
    ) -> None:
        pair = planner.index_of(ends[0]), planner.index_of(ends[1])
        settings = LoopSettings(len(planner.names), traces=planner.traces)
        self.network = network = IpNetwork(settings, *[lambda *pair: None] * 2)
        network.hosts |= set(pair)
        self.followed: FollowedPaths = {}
        packet = ping(4, *pair, ttl=255, body=bytes(PACKET_BITS // 8 - 28))
        deliveries = []
        for begin in range(0, seconds * SECOND + AHEAD_NS, SECOND):
            now = begin - AHEAD_NS
            routes = planner.routes([pair], begin, begin + SECOND, self.followed)
            network.add_routes(routes, max(now, 0))
            for at_s in sent_s:
                if now <= at_s * SECOND < now + SECOND:
                    network.send(pair[0], [bytearray(packet)], round(at_s * SECOND))
            if now >= 0:
                deliveries += network.advance(now + SECOND)
                unfollow(self.followed, now + SECOND, network.former_paths(now + SECOND))
        self.arrived_s = np.array([at / SECOND for at, site, _ in deliveries if site == pair[1]])
        self.drops = dict(network.links.drops)


def about(times_s: Any, within_s: float = 5e-5) -> Any:
    """Allow for the links of 10 Gb/s, each of which takes 1 µs for a packet."""
    return pytest.approx(times_s, abs=within_s)


def over_contacts(*contacts: dict[str, Any], **keys: Any) -> RoutePlanner:
    contacts = tuple({"between": ["b", "c"], "rate_bps": 1e6} | each for each in contacts)
    keys |= {"cables": [cable("ab"), cable("cd")], "contacts": contacts, "contact_light": "0ms"}
    return planner_of(line() | FAST | keys)
