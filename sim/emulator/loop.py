"""The packet loop, which moves packets between TUN devices and the emulated network in real time.

It also measures how late it is, because a loop that falls behind changes what programs observe.
"""

import gc
import os
import select
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from io import FileIO
from itertools import count
from pathlib import Path

from protocols.types import MILLISECOND, SECOND, Duration
from sim.emulator.addresses import site_of
from sim.emulator.measurements import LatenessHistogram, LoopTotals, Samples
from sim.emulator.network import Delivery, IpNetwork, LoopSettings, PairCallback
from sim.emulator.offload import NO_OFFLOAD, device_writes
from sim.emulator.packets import PACKET_BYTES_MAX, Packet
from sim.emulator.pcap import PcapWriter
from sim.emulator.schedule import Route

__all__ = ["LoopSettings", "PacketLoop"]

_BATCH_PACKETS_MAX = 64
"""Maximum number of packets read from one device before the loop turns to other work."""

_SLEEP_NS_MAX = 2 * MILLISECOND
"""Longest sleep. A TUN device does not timestamp packets, so only a missed timer shows a stall."""

_TURN_NS_MIN = 400_000
"""Shortest time between two turns in dense traffic.

A turn costs several times as much as a packet. Waking for each packet of a paced flow of 100 Mb/s
would take most of a core, and leave too little to catch up after a stall.
"""


class PacketLoop:
    """Runs an emulated network on the monotonic clock. None of its callbacks may block.

    It waits with `select`, so a file descriptor below 1,024 must be free when it is created.

    Args:
        origin_ns: The value of `time.monotonic_ns()` at the start of the run. All other times
            count from it.
        want_routes: Called when the routes of a pair are needed; `add_routes` receives them.
        forget_routes: Called when a pair has been idle and its routes are not needed any more.
        report: Called with the measurements of each sampling interval.
    """

    def __init__(
        self,
        settings: LoopSettings,
        origin_ns: int,
        want_routes: PairCallback,
        forget_routes: PairCallback,
        report: Callable[[Samples], None],
    ) -> None:
        self._network = IpNetwork(settings, want_routes, forget_routes)
        self._origin_ns = origin_ns
        self._wall_origin_ns = time.time_ns() - self.now()
        self._report = report
        self._sample_ns = settings.sample_ns
        self._sample_at = settings.sample_ns
        self._poller = select.epoll()
        self._devices: dict[int, _Device] = {}
        self._name_server: socket.socket | None = None
        self._callbacks: dict[int, Callable[[], object]] = {}
        self._timers: list[tuple[Duration, int, Callable[[], object]]] = []
        self._timer_ids = count()
        self._buffer = bytearray(len(NO_OFFLOAD) + PACKET_BYTES_MAX)
        self._is_stopped = False
        self._looked_at = 0
        """The last time before this turn at which the loop looked for packets or was due to."""
        self._moved_until = 0
        """The end of the last turn that moved packets."""
        self._written_late = LatenessHistogram()
        self._read_late = LatenessHistogram()
        self._late_max_ns = 0
        self._packets = 0
        self._size_bytes = 0
        self._cpu_ns = 0

    def now(self) -> Duration:
        """Return the time since the start of the run."""
        return time.monotonic_ns() - self._origin_ns

    def attach(
        self, site: int, tun_fd: int, statistics_fd: int | None = None, pcap: Path | None = None
    ) -> None:
        """Connect a site's device. The caller closes the descriptors after `close`.

        Args:
            tun_fd: A non-blocking TUN device with a virtio header before each packet.
            statistics_fd: The file /proc/net/dev of the site's namespace, which counts the packets
                that the kernel dropped.
            pcap: The file in which to capture what the site sends and receives.
        """
        file = FileIO(tun_fd, closefd=False)
        device = _Device(site, tun_fd, file, statistics_fd, PcapWriter(pcap) if pcap else None)
        if device.capture:
            device.capture.open()
        device.drops_before = device.kernel_drops()
        self._devices[site] = device
        self._network.hosts.add(site)
        self.watch(tun_fd, partial(self._read, device))

    def attach_name_server(self, link: socket.socket) -> None:
        """Connect a non-blocking datagram socket that takes queries and returns responses.

        Both are whole IP packets.
        """

        def pass_response() -> None:
            with suppress(OSError):  # The other end has closed.
                packet = link.recv(PACKET_BYTES_MAX)
                if (site := site_of(packet[16:20])) is not None:
                    self._deliver([(self.now(), site, packet)])

        self._name_server = link
        self.watch(link.fileno(), pass_response)

    def add_routes(self, routes: Iterable[Route]) -> None:
        """Store routes. Those of each pair must come in order of time."""
        self._network.add_routes(routes, self.now())

    def former_paths(self, now: Duration) -> list[tuple[int, ...]]:
        """Return the paths that pairs have left but that carry packets, and forget the others."""
        return self._network.former_paths(now)

    def watch(self, fd: int, callback: Callable[[], object]) -> None:
        """Call `callback` whenever a file descriptor is readable."""
        self._poller.register(fd, select.EPOLLIN)
        self._callbacks[fd] = callback

    def unwatch(self, fd: int) -> None:
        """Stop watching a file descriptor, which must still be open."""
        self._poller.unregister(fd)
        del self._callbacks[fd]

    def call_at(self, at_ns: Duration, callback: Callable[[], object]) -> None:
        """Call `callback` once, at a time since the start of the run."""
        heappush(self._timers, (at_ns, next(self._timer_ids), callback))

    def stop(self) -> None:
        """Make `run` return."""
        self._is_stopped = True

    def run(self) -> None:
        """Move packets until `stop` is called."""
        cpu_before_ns = time.thread_time_ns()
        self._looked_at = self.now()
        gc.freeze()  # A collection of everything that was imported would take milliseconds.
        while not self._is_stopped:
            self._turn()
        gc.unfreeze()
        self._cpu_ns += time.thread_time_ns() - cpu_before_ns

    def close(self) -> LoopTotals:
        """Report the last samples, close the captures, and return the totals of the run."""
        self._sample(self.now())
        self._poller.close()
        devices = self._devices.values()
        captures = [device.capture for device in devices if device.capture]
        for capture in captures:
            capture.close()
        return LoopTotals(
            packets=self._packets,
            size_bytes=self._size_bytes,
            drops=dict(self._network.links.drops),
            written_late=self._written_late.summary(),
            read_late=self._read_late.summary(),
            device_drops=sum(max(each.kernel_drops() - each.drops_before, 0) for each in devices),
            late_routes=self._network.late_routes,
            held_max_ns=self._network.held_max_ns,
            cpu_ns=self._cpu_ns,
            capture_errors=tuple(capture.error for capture in captures if capture.error),
        )

    def _turn(self) -> None:
        """Read what has come, write what is due, and sleep until the next turn."""
        polled_at = self.now()
        ready = self._poller.poll(0)
        for fd, _ in ready:
            if fd in self._callbacks:
                self._callbacks[fd]()
        self._looked_at = polled_at
        now = self.now()
        has_written = self._write(now)
        if now >= self._sample_at:
            self._sample(now)
        while self._timers and self._timers[0][0] <= now:
            heappop(self._timers)[2]()
        if ready or has_written:
            self._pause(polled_at)
        elif not self._is_stopped:
            self._sleep(now)

    def _pause(self, turn_at: Duration) -> None:
        """Let packets gather after a turn that has moved some, unless traffic is sparse."""
        is_dense = turn_at - self._moved_until < _TURN_NS_MIN
        if is_dense and (pause_ns := turn_at + _TURN_NS_MIN - self.now()) > 0:
            time.sleep(pause_ns / SECOND)
        self._moved_until = self.now()

    def _sleep(self, now: Duration) -> None:
        wake_at = min(now + _SLEEP_NS_MAX, self._sample_at)
        if (deadline := self._network.next_deadline()) is not None:
            wake_at = min(wake_at, deadline)
        if self._timers:
            wake_at = min(wake_at, self._timers[0][0])
        sleep_ns = wake_at - self.now()
        if sleep_ns > 0:
            # epoll rounds its timeout up to a millisecond, whereas select takes microseconds.
            select.select([self._poller], [], [], sleep_ns / SECOND)
            self._looked_at = min(wake_at, self.now())

    def _read(self, device: _Device) -> None:
        now = self.now()
        waiting_since = self._looked_at if device.backlog_since is None else device.backlog_since
        read_into = device.file.readinto
        buffer = self._buffer
        begin = len(NO_OFFLOAD)
        packets: list[bytearray] = []
        try:
            for _ in range(_BATCH_PACKETS_MAX):
                if (size := read_into(buffer)) is None:
                    break
                packets.append(buffer[begin:size])
        except OSError:
            self.unwatch(device.fd)  # A program has deleted its device.
        device.backlog_since = waiting_since if len(packets) == _BATCH_PACKETS_MAX else None
        if device.capture:
            for packet in packets:
                device.capture.write(packet, self._wall_origin_ns + now)
        if packets:
            self._count_late(self._read_late, now - waiting_since, len(packets))
            self._network.send(device.site, packets, now)
        if self._name_server and (queries := self._network.name_queries):
            for query in queries:
                try:
                    self._name_server.send(query)
                except OSError:
                    self._network.links.drops["queue"] += 1
            queries.clear()

    def _write(self, now: Duration) -> bool:
        """Write the packets that are due, and return whether there were any."""
        deliveries = self._network.advance(now)
        for first in range(0, len(deliveries), _BATCH_PACKETS_MAX):
            batch = deliveries[first : first + _BATCH_PACKETS_MAX]
            self._deliver(batch)
            # Reading the clock once for a batch can only overstate how late its packets were.
            due_at = min([delivery[0] for delivery in batch])
            self._count_late(self._written_late, self.now() - due_at, len(batch))
        return bool(deliveries)

    def _deliver(self, deliveries: list[Delivery]) -> None:
        by_site: dict[int, list[Packet]] = defaultdict(list)
        for _, site, packet in deliveries:
            by_site[site].append(packet)
        for site, packets in by_site.items():
            device = self._devices[site]
            for data, joined in device_writes(packets):
                try:
                    os.write(device.fd, data)
                except OSError:
                    self._network.links.drops["refused"] += joined
            if device.capture:
                for packet in packets:
                    device.capture.write(packet, self._wall_origin_ns + self.now())

    def _count_late(self, histogram: LatenessHistogram, late_ns: Duration, packets: int) -> None:
        histogram.add(late_ns, packets)
        self._late_max_ns = max(self._late_max_ns, late_ns)

    def _sample(self, now: Duration) -> None:
        self._sample_at = (now // self._sample_ns + 1) * self._sample_ns
        flows, path_changes = self._network.sample(now)
        self._packets += sum(flow.packets for flow in flows)
        self._size_bytes += sum(flow.size_bytes for flow in flows)
        self._report(Samples(now, flows, path_changes, self._late_max_ns))
        self._late_max_ns = 0


@dataclass(slots=True)
class _Device:
    """The TUN device of one site."""

    site: int
    fd: int
    file: FileIO
    statistics_fd: int | None
    capture: PcapWriter | None
    drops_before: int = 0
    backlog_since: Duration | None = None
    """The time since which the loop has not emptied the device, or None if the last read did."""

    def kernel_drops(self) -> int:
        """Return the number of packets that the namespace's devices have failed to transmit."""
        if self.statistics_fd is None:
            return 0
        lines = os.pread(self.statistics_fd, 1 << 16, 0).splitlines()[2:]
        return sum(int(line.rpartition(b":")[2].split()[11]) for line in lines)
