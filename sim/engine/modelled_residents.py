"""Modelled resident programs, which run for ever, crash, hang or fill their folders."""

from collections import defaultdict
from collections.abc import Callable
from typing import Literal, TypeAlias

from meshd.core import (
    DeleteResidentFolder,
    EndResident,
    ResidentEnded,
    ResidentHeartbeat,
    ResidentStarted,
    RunResident,
)
from meshd.core.folder_quota import FolderQuota, FolderUse, scratch_limit
from meshd.core.gpus import GPU_SHORTAGE
from meshd.core.shortage import SHORTAGES
from meshd.core.storage import FREE_BYTES_MIN
from protocols.errors import MeshError
from protocols.jobspec import STOP_GRACE_S
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.engine.host import Host
from sim.engine.simulator import Simulator

ResidentEffect: TypeAlias = RunResident | EndResident | DeleteResidentFolder
ResidentBehaviour: TypeAlias = Literal["good", "crash", "hang", "fill"]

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
            case DeleteResidentFolder(program=program):
                set_folder_use(self._simulator, host, program, None)
                return False  # A user's function has real files too.
            case _:
                return False
        return True

    def on_wiped(self, host: Host) -> None:
        """Forget the folders of a host whose disk has been erased."""
        for program in list(host.disk.programs.folders):
            set_folder_use(self._simulator, host, program, None)

    def on_starved(self, host: Host) -> None:
        """End the processes of a host that has run out of memory."""
        for process in list(self._processes[host.name].values()):
            process.harm()

    def on_killed(self, host: Host) -> None:
        """End the processes of a host whose node has crashed."""
        self._processes.pop(host.name, {}).clear()


class FolderWatch:
    """Applies a daemon's `FolderQuota` to one run of a simulated program, modelled or not."""

    def __init__(self, simulator: Simulator, host: Host, order: RunResident) -> None:
        self._simulator = simulator
        self._host = host
        self._program = order.program
        free_bytes = host.disk.programs.free_bytes
        self.account = order.account.at_start(self.use, free_bytes, is_trial=order.is_trial)
        self._quota = FolderQuota(order.shard, self.account)

    @property
    def use(self) -> FolderUse:
        return self._host.disk.programs.folders.get(self._program, FolderUse())

    def check(self, use: FolderUse) -> tuple[str, str] | None:
        """Record what the folder holds. Return a message and a code if the program must end."""
        set_folder_use(self._simulator, self._host, self._program, use)
        try:
            self._quota.check(use, self._host.disk.programs.free_bytes)
        except MeshError as error:
            return f"{error.message} [{error.code}]", error.code
        return None


def harm_resident(host: Host) -> tuple[str, str]:
    """Kill or refuse a resident program's process, and return the message and code of its end."""
    code = host.kernel.harm()
    return (f"{SHORTAGES[code]} [{code}]" if code else "exit status 137"), code


def lend_gpus(host: Host, order: RunResident, end: Callable[[str, str], None]) -> None:
    """Give a resident program its GPUs. If one is sick, `end` gets a message and a code."""
    if host.gpus and (grant := order.shard.gpus):
        message = f"{SHORTAGES[GPU_SHORTAGE]} [{GPU_SHORTAGE}]"
        host.gpus.lend(order.run, grant, lambda: end(message, GPU_SHORTAGE))


def set_folder_use(simulator: Simulator, host: Host, program: str, use: FolderUse | None) -> None:
    """Change or delete a folder. A disk that this fills refuses blobs, but still commits rows."""
    space = host.disk.programs
    was_full = space.free_bytes < FREE_BYTES_MIN
    if use is None:
        space.folders.pop(program, None)
    else:
        space.folders[program] = use
    is_full = space.free_bytes < FREE_BYTES_MIN
    if is_full != was_full:
        host.waived.add("disk")
        host.blobs.full = is_full
        disk = simulator.sick_disk(host)
        disk.is_on_reserve = is_full
        disk.keep_probing()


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
        self._folder = FolderWatch(simulator, host, order)

    def start(self) -> None:
        order = self._order
        self._table[order.run] = self
        if faulty := [cid for cid in order.shard.cids if not self._host.blobs.verify(cid)]:
            self._exit(f"blob {faulty[0]} is missing or damaged")
            return
        if self._host.kernel.lacking:
            self.harm()
            return
        if failure := self._folder.check(self._folder.use):
            self._exit(*failure)
            return
        lend_gpus(self._host, order, self._exit)
        if not self._is_alive:
            return
        self._simulator.post(self._host, ResidentStarted(order.run, self._folder.account))
        match order.shard.command:
            case (_, "crash", after_ns):
                self._simulator.call_after(int(after_ns), self._exit, "exit status 1")
            case (_, "hang", after_ns):
                self._hangs_at = self._simulator.now + int(after_ns)
            case (_, "fill", after_ns):
                self._simulator.call_after(int(after_ns), self._fill)
        if order.settings.watchdog_s:
            self._send_heartbeat()

    def terminate(self) -> None:
        """Send SIGTERM, which a hung process ignores until it is killed."""
        delay_ns = STOP_GRACE_S * SECOND if self._is_hung else EXIT_NS
        self._simulator.call_after(delay_ns, self._exit, "ended by a signal")

    def harm(self) -> None:
        self._exit(*harm_resident(self._host))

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

    def _fill(self) -> None:
        """Write a file as large as the folder's limit and a half, or as the disk has room for."""
        if self._is_alive:
            wanted = scratch_limit(self._order.shard).size * 3 // 2
            written = FolderUse(1, min(wanted, self._host.disk.programs.free_bytes))
            if failure := self._folder.check(self._folder.use.plus(written)):
                self._exit(*failure)

    def _exit(self, message: str, code: str = "") -> None:
        if self._is_alive:
            del self._table[self._order.run]
            if self._host.gpus:
                self._host.gpus.take_back(self._order.run)
            self._simulator.post(self._host, ResidentEnded(self._order.run, message, code))
