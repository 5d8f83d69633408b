"""Offers real daemons ten times as many datagrams as a slow, unplanned link can carry.

The daemons run in this process, in a line whose last link is a `slow_link`.
`python -m tests.bench.overload DAEMONS` prints the outcome as JSON, and also runs on release 0.4.0.
"""

import json
import re
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path

import psutil
import trio

from meshd.core import Note, PayloadArrived, PayloadLost, PayloadOffered, StandingLinkRequested
from meshd.daemon.daemon import Daemon
from meshd.daemon.driver import Notification
from meshd.host.config import Config
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND
from tests.bench.slow_link import slow_link
from tests.daemon.conftest import open_daemons, until

RATE_MBPS = 2.0
"""Rate of the slow link, of which the daemons are not told."""

RTT_MS = 20.0
"""Round-trip time of the slow link."""

LOAD_FACTOR = 10
"""Ratio of the offered payload bytes to the rate of the slow link."""

DATAGRAM_BYTES = 16_000
"""Size of each payload. Headers add about 2%."""

LIFETIME_NS = 2 * SECOND
"""Time to live of each datagram."""

WARM_UP_S = 5.0
"""Time in which the first send window of 1 MiB crosses, before which the rate was unknown."""

LOAD_S = 8.0
"""Time for which the load is measured after that."""

CATCH_UP_S = 0.1
"""Longest delay that the load makes up for. After a stall it would otherwise offer a burst."""

PORT = "load"
"""The port of the datagrams."""


@dataclass
class Overload:
    """What a line of daemons has done during one period of load."""

    seconds: float = 0.0
    offered: int = 0
    useful_bytes: int = 0
    """Payload bytes that have arrived. A destination discards what has expired."""
    carried_bytes: int = 0
    """All bytes that have crossed the slow link towards the destination."""
    losses: Counter[str] = field(default_factory=Counter)
    """The losses of which the source has learnt, by code."""
    notes: Counter[str] = field(default_factory=Counter)
    source_bytes_max: int = 0
    """The most payload bytes that the source has had in custody."""
    held_bytes_max: int = 0
    """The same for the daemon that sends on the slow link."""
    link_bytes_max: int = 0
    """The most bytes that have waited for the slow link in its send queue and in sockets."""


class SlowLine:
    """Daemons in a line, of which the first sends datagrams to the last."""

    def __init__(self, daemons: list[Daemon]) -> None:
        self.daemons = daemons
        self.outcome = Overload()
        self._carried_bytes = 0

    def on_carried(self, size: int) -> None:
        self._carried_bytes += size
        self.outcome.carried_bytes += size

    def count(self, daemon: Daemon, notification: Notification) -> None:
        """Add a daemon's notification to the outcome, and pass it on to the daemon's event log."""
        daemon.api.events.on_notification(notification)
        match notification:
            case PayloadArrived(port=port, payload=payload) if port == PORT:
                self.outcome.useful_bytes += len(payload)
            case PayloadLost(port=port, code=code) if port == PORT:
                self.outcome.losses[code] += 1
            case Note(code=code):
                self.outcome.notes[code] += 1

    async def offer(self, seconds: float) -> Overload:
        """Offer datagrams at `LOAD_FACTOR` times the slow link's rate, and return what happened."""
        source, *_, sink = self.daemons
        outcome = self.outcome = Overload()
        ids = PacketIds(source.identity.node_id, PacketLabel.SIMULATED_APPLICATION)
        interval_s = DATAGRAM_BYTES * 8e-6 / RATE_MBPS / LOAD_FACTOR
        began_s = trio.current_time()
        due_s = began_s
        for _ in range(round(seconds / interval_s)):
            await trio.sleep_until(due_s)
            due_s = max(due_s, trio.current_time() - CATCH_UP_S) + interval_s
            outcome.offered += 1
            packet = ids.next(source.shared.clock.now())
            payload = bytes(DATAGRAM_BYTES)
            source.driver.post(
                PayloadOffered(packet, sink.identity.node_id, PORT, payload, LIFETIME_NS)
            )
            self._sample_queues()
        self.outcome = Overload()
        outcome.seconds = trio.current_time() - began_s
        return outcome

    def _sample_queues(self) -> None:
        outcome = self.outcome
        *_, sender, sink = self.daemons
        outcome.source_bytes_max = max(outcome.source_bytes_max, _held_bytes(self.daemons[0]))
        outcome.held_bytes_max = max(outcome.held_bytes_max, _held_bytes(sender))
        links = (link for link in sender.links._links.values() if link.node == sink.context.me)
        sent = sum(link.stream._outbox.bytes + link.stream.counts.bytes_out for link in links)
        waiting = sent - self._carried_bytes
        outcome.link_bytes_max = max(outcome.link_bytes_max, waiting)


@asynccontextmanager
async def open_slow_line(folder: Path, count: int) -> AsyncIterator[SlowLine]:
    """Start daemons named n0, n1 and so on, of which only the last runs jobs, and link them."""
    configs = [Config(name=f"n{n}", slots=0) for n in range(count - 1)]
    configs.append(Config(name=f"n{count - 1}", slots=1, allow_command=True))
    async with open_daemons(Config(), folder) as fleet:
        daemons = [await fleet.start(f"n{n}", config) for n, config in enumerate(configs)]
        line = SlowLine(daemons)
        source, *_, sink = daemons
        (port,) = re.findall(r"/tcp/(\d+)", sink.addresses[0])
        with slow_link(int(port), RATE_MBPS, RTT_MS, line.on_carried) as slow_port:
            for daemon in daemons:
                daemon.driver.on_notification = partial(line.count, daemon)
            for near, far in pairwise(daemons):
                address = far.addresses[0].replace(f"/tcp/{port}/", f"/tcp/{slow_port}/")
                near.driver.post(StandingLinkRequested(far.identity.node_id, address))
            await until(lambda: _reaches(source, sink) and _reaches(sink, source))
            yield line


def _held_bytes(daemon: Daemon) -> int:
    return daemon.node.forwarder.tables().custody.bytes


def _reaches(source: Daemon, destination: Daemon) -> bool:
    ends = source.identity.node_id, destination.identity.node_id
    return source.node.router.predict(*ends, source.shared.clock.now()) is not None


async def _measure(count: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        async with open_slow_line(Path(folder), count) as line:
            before = psutil.Process().memory_info().rss
            periods = [vars(await line.offer(seconds)) for seconds in (WARM_UP_S, LOAD_S)]
            grown = psutil.Process().memory_info().rss - before
            report = {"periods": periods, "resident_bytes": before, "grown_bytes": grown}
            print(json.dumps(report), flush=True)  # noqa: T201 - read by the bench


if __name__ == "__main__":
    trio.run(_measure, int(sys.argv[1]))
