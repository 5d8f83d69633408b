"""Runs one emulation from the process of the command, which computes routes and resolves names.

    command ── routes ──> packet process (`process.py`): owns the TUN devices
        └──── names ────> supervisor (`programs_supervisor.py`): owns the programs

Both exit when their socket to the command closes, so nothing outlives the command.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import TYPE_CHECKING

from meshd.base.child_python import python_command
from protocols.errors import InputError
from protocols.types import SECOND
from sim.emulator.loop import LoopSettings
from sim.emulator.measurements import LoopTotals, Samples
from sim.emulator.names import HostNames
from sim.emulator.packets import name_query_in, name_response
from sim.emulator.process_messages import (
    BeginEmulation,
    FormerPaths,
    LoopEnded,
    LoopSampled,
    MessageChannel,
    NameDatagram,
    ProgramOutput,
    ProgramsEnded,
    RoutesAhead,
    RoutesWanted,
    SetUp,
    SetUpFailed,
    SitesReady,
    StopEmulation,
)
from sim.emulator.programs import Program, ProgramExit
from sim.emulator.schedule import FollowedPaths, unfollow
from sim.emulator.support import require_support

if TYPE_CHECKING:
    from sim.emulator.routes import RoutePlanner

AHEAD_NS = 3 * SECOND
"""Time for which the packet loop is given routes in advance, to bridge slow searches."""

_WINDOW_NS = SECOND
"""Length of time for which routes are computed in one step."""

_ROUTES_PER_MESSAGE = 50
"""Number of routes in one message, which the loop decodes between two packets."""

_POLL_S = 0.05
"""Interval at which each thread of the command checks on time and on the other thread."""

_EXIT_S = 10.0
"""Time that the packet process gets to exit after its sockets close, before it is killed."""

_Pair = tuple[int, int]


@dataclass(frozen=True, slots=True)
class SessionResult:
    """Everything that an emulation produced, apart from the programs' output."""

    exits: tuple[ProgramExit, ...]
    """The result of each program, in the order in which they were listed."""
    samples: list[Samples]
    totals: LoopTotals
    duration_ns: int
    interrupt: KeyboardInterrupt | None
    """The Ctrl-C or termination signal that ended the emulation early, for the caller to raise."""


def run_session(
    programs: Sequence[Program],
    planner: RoutePlanner,
    *,
    duration_ns: int | None = None,
    queue_packets: int = 1000,
    seed: int = 1,
    sample_ns: int = SECOND // 10,
    pcaps: Mapping[int, Path] | None = None,
    on_output: Callable[[int, bytes], None] = lambda program, data: None,
    on_time: Callable[[int], None] = lambda elapsed_ns: None,
) -> SessionResult:
    """Run programs at their sites until all but the background ones have ended.

    After Ctrl-C the programs are stopped, and the results so far are returned.

    Args:
        duration_ns: Time after which the emulation ends in any case. None sets no limit.
        pcaps: The capture file to write for each site that should have one.
        on_output: Receives a program's position in `programs`, and bytes that it wrote to standard
            output or standard error. They need not be whole lines, and are empty at the end.
        on_time: Receives the time since the start, many times a second.

    Raises:
        InputError: "no-emulation" if this machine cannot run the emulator, or one of its processes
            is killed. An error of the planner is raised as it is.
    """
    if sys.platform != "linux":
        require_support()
    hosts = HostNames(planner.names, planner.stations, partial(_site_of, planner))
    names = {program.site: hosts.name_of(program.site) for program in programs}
    settings = LoopSettings(len(planner.names), queue_packets, seed, sample_ns, planner.traces)
    files = {site: os.fsencode(path) for site, path in (pcaps or {}).items()}
    with ThreadPoolExecutor(1, "routes") as thread, _packet_process() as (packets, supervisor):
        packets.send(SetUp(names, tuple(programs), settings, files, duration_ns))
        packets.drain()
        _warm_up(planner, list(names))
        feeder = _RouteFeeder(planner, packets, _begin(packets, supervisor))
        try:
            totals = thread.submit(feeder.run)
            watch = _ProgramWatch(supervisor, hosts, on_output, lambda: on_time(feeder.now()))
            exits = watch.until_ended(totals)
        finally:
            feeder.is_stopping = True
        elapsed_ns = feeder.now()
        return SessionResult(exits, feeder.samples, totals.result(), elapsed_ns, watch.interrupt)


@contextmanager
def _packet_process() -> Iterator[tuple[MessageChannel, MessageChannel]]:
    """Start the packet process, and yield the channels to it and to its supervisor."""
    ours, theirs = zip(socket.socketpair(), socket.socketpair(), strict=True)
    descriptors = [each.fileno() for each in theirs]
    with theirs[0], theirs[1]:
        process = subprocess.Popen(
            python_command("-m", "sim.emulator.process", *map(str, descriptors)),
            pass_fds=descriptors,
            start_new_session=True,  # Ctrl-C reaches only the command, which stops things in order.
        )
    try:
        yield MessageChannel(ours[0]), MessageChannel(ours[1])
    finally:
        for each in ours:
            each.shutdown(socket.SHUT_RDWR)  # The thread of routes may still use its descriptor.
        with suppress(subprocess.TimeoutExpired):
            process.wait(_EXIT_S)
        process.kill()
        process.wait()
        for each in ours:
            each.close()


def _site_of(planner: RoutePlanner, place: str) -> int:
    """Return the site that a name refers to, which may be another name of a city, such as `nyc`."""
    if planner.sky is None:
        return planner.index_of(place)
    from meshd.orbits.sky.places import place_in  # A session without orbits needs no numpy.

    found = place_in(planner.sky, place)
    return found if isinstance(found, int) else planner.index_of(found.name)


def _warm_up(planner: RoutePlanner, sites: Sequence[int]) -> None:
    """Search one route before the clock starts, because the first search loads kernels."""
    ends = list(dict.fromkeys([*sites, *planner.stations[:2], 0]))[:2]
    planner.routes(permutations(ends, 2), 0, _WINDOW_NS)


def _begin(packets: MessageChannel, supervisor: MessageChannel) -> int:
    """Wait for the sites, start both processes, and return time zero on the monotonic clock."""
    if not isinstance(first := supervisor.next_message(), SitesReady):
        raise _failure(first)
    start = BeginEmulation(time.monotonic_ns())
    packets.send(start)
    supervisor.send(start)
    return start.origin_ns


def _failure(message: object) -> InputError:
    """Return the error for a process of the emulator that has failed or disappeared."""
    reason = "a process of the emulator ended unexpectedly; check `dmesg` for a lack of memory"
    return InputError(
        "no-emulation", message.reason if isinstance(message, SetUpFailed) else reason
    )


class _ProgramWatch:
    """Serves the supervisor: passes on the programs' output and answers their DNS queries."""

    def __init__(
        self,
        channel: MessageChannel,
        hosts: HostNames,
        on_output: Callable[[int, bytes], None],
        on_tick: Callable[[], None],
    ) -> None:
        self._channel = channel
        self._hosts = hosts
        self._on_output = on_output
        self._on_tick = on_tick
        self._exits: tuple[ProgramExit, ...] | None = None
        self.interrupt: KeyboardInterrupt | None = None

    def until_ended(self, feeder: Future[LoopTotals]) -> tuple[ProgramExit, ...]:
        """Return the programs' exits. The first Ctrl-C stops them, and a second one is raised."""
        try:
            return self._serve(feeder)
        except KeyboardInterrupt as interrupt:
            self.interrupt = interrupt
            self._channel.send(StopEmulation())
            return self._serve(feeder)

    def _serve(self, feeder: Future[LoopTotals]) -> tuple[ProgramExit, ...]:
        while self._exits is None:
            if feeder.done() or not self._channel.is_open:
                raise (feeder.exception() if feeder.done() else None) or _failure(None)
            for message in self._channel.wait(_POLL_S):
                match message:
                    case ProgramOutput(program, data):
                        self._on_output(program, data)
                    case NameDatagram(packet):
                        if response := self._hosts.respond(name_query_in(packet) or b""):
                            self._channel.send(NameDatagram(name_response(packet, response)))
                    case ProgramsEnded(exits):
                        self._exits = exits
                    case SetUpFailed():
                        raise _failure(message)
            self._on_tick()
        return self._exits


class _RouteFeeder:
    """Serves the packet process: keeps it supplied with routes, and collects its measurements."""

    def __init__(self, planner: RoutePlanner, channel: MessageChannel, origin_ns: int) -> None:
        self._planner = planner
        self._channel = channel
        self._origin_ns = origin_ns
        self._sent_until: dict[_Pair, int] = {}
        """The end of the routes that have been sent, for each pair that the loop wants."""
        self._followed: FollowedPaths = {}
        self.samples: list[Samples] = []
        self.is_stopping = False
        """Set by another thread to make `run` stop the loop."""

    def now(self) -> int:
        """Return the time since the start of the emulation."""
        return time.monotonic_ns() - self._origin_ns

    def run(self) -> LoopTotals:
        """Serve the loop until it has stopped, and return its totals."""
        has_work = False
        while self._channel.is_open:
            if self.is_stopping:
                self._channel.send(StopEmulation())
            for message in self._channel.wait(0 if has_work else _POLL_S):
                match message:
                    case RoutesWanted(pair, None):
                        self._sent_until.pop(pair, None)
                        self._followed.pop(pair, None)
                    case RoutesWanted(pair, int(since_ns)):
                        self._sent_until[pair] = since_ns - since_ns % _WINDOW_NS
                    case FormerPaths(at_ns, paths):
                        unfollow(self._followed, at_ns, set(paths))
                    case LoopSampled(samples):
                        self.samples.append(samples)
                    case LoopEnded(totals):
                        return totals
            has_work = not self.is_stopping and self._send_window()
        raise _failure(None)

    def _send_window(self) -> bool:
        """Send the next window to the pairs that need it soonest; return whether any needed one."""
        waiting: defaultdict[int, list[_Pair]] = defaultdict(list)
        for pair, until in self._sent_until.items():
            waiting[until].append(pair)
        if not waiting or (begin := min(waiting)) >= self.now() + AHEAD_NS:
            return False
        routes = self._planner.routes(waiting[begin], begin, begin + _WINDOW_NS, self._followed)
        for first in range(0, len(routes), _ROUTES_PER_MESSAGE):
            self._channel.send(RoutesAhead(routes[first : first + _ROUTES_PER_MESSAGE]))
        self._sent_until |= dict.fromkeys(waiting[begin], begin + _WINDOW_NS)
        return True
