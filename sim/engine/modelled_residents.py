"""Modelled resident programs, which run for ever, crash or hang without executing any code."""

from __future__ import annotations

from collections import defaultdict
from typing import Literal, TypeAlias

from meshd.core import (
    DeleteResidentFolder,
    EndResident,
    ResidentEnded,
    ResidentHeartbeat,
    ResidentStarted,
    RunResident,
)
from protocols.jobspec import STOP_GRACE_S
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.engine.host import Host
from sim.engine.simulator import Simulator

ResidentEffect: TypeAlias = RunResident | EndResident | DeleteResidentFolder
ResidentBehaviour: TypeAlias = Literal["good", "crash", "hang"]

MODELLED_COMMAND = "meshsim-modelled-resident"
"""The first word of the command of a modelled resident program."""

EXIT_NS = 200 * MILLISECOND
"""Time that a program takes to exit after SIGTERM, unless it hangs."""

HEARTBEATS_PER_WATCHDOG = 2
"""Number of heartbeats that a healthy program sends within the time of its watchdog."""


def resident_command(
    behaviour: ResidentBehaviour = "good", fails_after_ns: Duration = SECOND
) -> tuple[str, ...]:
    """Return the command of a modelled program. A bad one fails that long after each start."""
    return MODELLED_COMMAND, behaviour, str(fails_after_ns)


def is_modelled(start: RunResident) -> bool:
    """Return whether a program's command comes from `resident_command`."""
    return start.shard.command[:1] == (MODELLED_COMMAND,)


class ModelledResidents:
    """The processes of the modelled resident programs on all hosts."""

    def __init__(self, simulator: Simulator) -> None:
        self._simulator = simulator
        self._processes: defaultdict[str, dict[str, _Process]] = defaultdict(dict)
        """The processes that run, by the name of their host and the id of their run."""

    def perform(self, host: Host, effect: ResidentEffect) -> bool:
        """Perform an effect if it concerns a modelled process, and return whether it does."""
        processes = self._processes[host.name]
        match effect:
            case RunResident() if is_modelled(effect):
                _Process(self._simulator, host, effect, processes).start()
            case EndResident(run=run) if run in processes:
                processes[run].terminate()
            case _:
                return False
        return True

    def on_killed(self, host: Host) -> None:
        """End the processes of a host whose node has crashed."""
        self._processes.pop(host.name, {}).clear()


class _Process:
    """One run of a modelled program. It is alive while it is listed in its host's `table`."""

    def __init__(
        self, simulator: Simulator, host: Host, order: RunResident, table: dict[str, _Process]
    ) -> None:
        self._simulator = simulator
        self._host = host
        self._order = order
        self._table = table
        self._hangs_at: Instant | None = None

    def start(self) -> None:
        order = self._order
        self._table[order.run] = self
        if faulty := [cid for cid in order.shard.cids if not self._host.blobs.verify(cid)]:
            self._exit(f"blob {faulty[0]} is missing or damaged")
            return
        self._simulator.post(self._host, ResidentStarted(order.run))
        match order.shard.command:
            case (_, "crash", after_ns):
                self._simulator.call_after(int(after_ns), self._exit, "exit status 1")
            case (_, "hang", after_ns):
                self._hangs_at = self._simulator.now + int(after_ns)
        if order.settings.watchdog_s:
            self._send_heartbeat()

    def terminate(self) -> None:
        """Send SIGTERM, which a hung process ignores until it is killed."""
        delay_ns = STOP_GRACE_S * SECOND if self._is_hung else EXIT_NS
        self._simulator.call_after(delay_ns, self._exit, "ended by a signal")

    @property
    def _is_alive(self) -> bool:
        return self._table.get(self._order.run) is self

    @property
    def _is_hung(self) -> bool:
        return self._hangs_at is not None and self._simulator.now >= self._hangs_at

    def _send_heartbeat(self) -> None:
        if self._is_alive and not self._is_hung:
            self._simulator.post(self._host, ResidentHeartbeat(self._order.run))
            interval_ns = round(self._order.settings.watchdog_s * SECOND / HEARTBEATS_PER_WATCHDOG)
            self._simulator.call_after(max(interval_ns, MILLISECOND), self._send_heartbeat)

    def _exit(self, message: str) -> None:
        if self._is_alive:
            del self._table[self._order.run]
            self._simulator.post(self._host, ResidentEnded(self._order.run, message))
