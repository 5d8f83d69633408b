"""Starts, watches and stops the programs of an emulation, as process 1 of their PID namespace.

The supervisor also relays their output to the command, and their DNS queries from the packet loop.
"""

import os
import select
import signal
import socket
import subprocess
import time
import tty
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from msgspec.structs import replace

from protocols.types import SECOND
from sim.emulator.namespaces import enter_site
from sim.emulator.packets import MTU_BYTES
from sim.emulator.process_messages import (
    MessageChannel,
    NameDatagram,
    ProgramOutput,
    ProgramsEnded,
    SetUp,
    StopEmulation,
)
from sim.emulator.programs import ProgramExit
from sim.emulator.programs_readiness import ReadinessProbe
from sim.emulator.programs_terminal import TerminalRelay, take_terminal
from sim.emulator.sites import OpenSite

_GRACE_NS = 2 * SECOND
"""Time that programs get to exit after SIGINT, and again after SIGTERM."""

_TICK_MS = 10
"""Interval at which start times, readiness and exits are checked."""

_UNSENT_BYTES_MAX = 1 << 20
"""Amount of output that may wait for the command. Beyond it, programs block when they write."""

_UNATTENDED = {"TERM": "dumb", "PAGER": "cat", "GIT_PAGER": "cat"}
"""Environment variables that tell a program that its pseudo-terminal has no reader at the keys."""


class ProgramSupervisor:
    """Runs the programs of one emulation."""

    def __init__(
        self,
        plan: SetUp,
        sites: dict[int, OpenSite],
        channel: MessageChannel,
        queries: socket.socket,
        origin_ns: int,
    ) -> None:
        self._plan = plan
        self._sites = sites
        self._channel = channel
        self._queries = queries
        self._origin_ns = origin_ns
        self._exits = [ProgramExit()] * len(plan.programs)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._probes: dict[int, ReadinessProbe] = {}
        self._poller = select.poll()
        self._readers: dict[int, Callable[[], bool]] = {}
        self._relay: TerminalRelay | None = None
        self._cleanup = ExitStack()
        self._is_stopping = False

    def run(self) -> None:
        """Run until the emulation is over, stop what still runs, and report the exits."""
        assert os.getpid() == 1, "the supervisor signals every process that it can see"
        self._watch(self._channel.socket.fileno(), self._read_messages)
        self._watch(self._queries.fileno(), self._read_query)
        with self._cleanup:
            while self._channel.is_open and not self._is_over():
                self._start_due()
                self._step()
            self._stop_all()
        self._channel.send(ProgramsEnded(tuple(self._exits)))
        self._channel.drain()

    def _now(self) -> int:
        return time.monotonic_ns() - self._origin_ns

    def _is_over(self) -> bool:
        duration_ns = self._plan.duration_ns
        if self._is_stopping or (duration_ns is not None and self._now() >= duration_ns):
            return True
        programs = zip(self._plan.programs, self._exits, strict=True)
        awaited = [result.ended_ns for program, result in programs if not program.background]
        return bool(awaited) and None not in awaited

    def _start_due(self) -> None:
        for index, program in enumerate(self._plan.programs):
            if index in self._processes:
                continue
            if program.start_ns is None:
                is_due = index == 0 or self._is_ready(index - 1)
            else:
                is_due = self._now() >= program.start_ns
            if is_due:
                self._start(index)

    def _is_ready(self, index: int) -> bool:
        if self._exits[index].ended_ns is not None:
            return True
        return index in self._probes and self._probes[index].is_ready(self._now())

    def _start(self, index: int) -> None:
        """Start a program. It writes to a pseudo-terminal, so that it flushes each line."""
        program = self._plan.programs[index]
        name = self._plan.names[program.site]
        environment = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
        has_terminal = program.interactive and os.isatty(0) and os.isatty(1)

        def prepare() -> None:
            enter_site(self._sites[program.site].network, name)
            if has_terminal:
                take_terminal()

        ours, theirs = os.openpty()
        streams: tuple[int | None, int | None] = (None, None)
        if has_terminal:
            streams = (theirs, theirs)
            self._relay = self._cleanup.enter_context(TerminalRelay(ours, theirs))
            self._watch(0, self._relay.pass_input)
            self._watch(ours, self._relay.pass_output)
        elif not program.interactive:
            streams = (subprocess.DEVNULL, theirs)
            environment |= _UNATTENDED
            tty.setraw(theirs)
            self._watch(ours, partial(self._read_output, index, ours))
        self._exits[index] = ProgramExit(started_ns=self._now())
        self._processes[index] = subprocess.Popen(
            ["/bin/sh", "-c", program.command],
            stdin=streams[0],
            stdout=streams[1],
            stderr=streams[1],
            env=environment,
            start_new_session=True,
            preexec_fn=prepare,
        )
        os.close(theirs)
        self._probes[index] = ReadinessProbe(self._processes[index].pid, self._now())

    def _watch(self, descriptor: int, read: Callable[[], bool]) -> None:
        """Call `read` whenever the descriptor is readable, until it returns False."""
        self._readers[descriptor] = read
        self._poller.register(descriptor, select.POLLIN)

    def _step(self) -> bool:
        """Handle input for at most one tick, and return whether there was any."""
        if self._channel.unsent_bytes > _UNSENT_BYTES_MAX:
            self._channel.drain()
        ready = self._poller.poll(_TICK_MS)
        for descriptor, _ in ready:
            if not self._readers[descriptor]():
                self._poller.unregister(descriptor)
        if self._channel.unsent_bytes:
            self._read_messages()
        if self._relay is not None:
            self._relay.catch_up()
        self._reap()
        return bool(ready)

    def _read_messages(self) -> bool:
        for message in self._channel.receive():
            match message:
                case NameDatagram(packet):
                    with suppress(OSError):  # The client retries if the loop's socket is full.
                        self._queries.send(packet)
                case StopEmulation():
                    self._is_stopping = True
        return self._channel.is_open

    def _read_query(self) -> bool:
        self._channel.send(NameDatagram(self._queries.recv(MTU_BYTES)))
        return True

    def _read_output(self, index: int, terminal: int) -> bool:
        try:
            data = os.read(terminal, 65_536)
        except OSError:  # Every writer has closed the terminal.
            data = b""
        self._channel.send(ProgramOutput(index, data))
        return bool(data)

    def _reap(self) -> bool:
        """Collect the processes that have ended, and return whether any process is left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                for index, process in self._processes.items():
                    if process.pid == ended[0] and process.returncode is None:
                        code = process.returncode = os.waitstatus_to_exitcode(ended[1])
                        status = code if code >= 0 else 128 - code
                        result = replace(self._exits[index], ended_ns=self._now(), exit_code=status)
                        self._exits[index] = result
        except ChildProcessError:
            return False
        return True

    def _stop_all(self) -> None:
        """Stop every process, first with SIGINT, at which ping and iperf3 print their totals."""
        self._reap()
        for index, process in self._processes.items():
            if process.returncode is None:
                self._exits[index] = replace(self._exits[index], stopped=True)
                if self._plan.programs[index].interactive:  # A shell ignores SIGINT and SIGTERM.
                    os.kill(process.pid, signal.SIGHUP)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
            with suppress(ProcessLookupError):
                os.kill(-1, number)
            deadline = self._now() + _GRACE_NS
            # Every process has closed its terminal once none is left, so this reads all output.
            while self._channel.is_open and self._now() < deadline and self._step() | self._reap():
                continue
