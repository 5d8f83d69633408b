"""`WorldApplications`, the part of a `World` that runs the daemon's applications and handlers.

The code of `meshd/daemon` and `meshd/apps` runs unchanged on a `GuestLoop`. This module starts and
stops it with each host. Its surroundings are in `host_context`, `host_driver` and `host_api`.
"""

from __future__ import annotations

import gc
import shutil
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import psutil
import trio

from meshd.apps.serving.models_api import ModelsApi
from meshd.apps.serving.serving import Serving
from meshd.core import (
    Effect,
    Event,
    PayloadArrived,
    PayloadLost,
)
from meshd.daemon.applications.loader import Applications
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from protocols.features import STREAM_PORT
from protocols.stream import Target
from sim.drivers.programs.beside_commands import run_beside
from sim.drivers.programs.client_threads import ClientThreads
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.programs.host_context import HostContexts
from sim.drivers.programs.host_driver import HostDriver
from sim.drivers.programs.interrupts import CANCELLATIONS_MAX
from sim.drivers.programs.node_programs import NodePrograms
from sim.drivers.programs.process_state import close_log_files
from sim.drivers.programs.real_shards import RealShards
from sim.drivers.programs.replacements import ReplacementsInUse
from sim.engine.host import Host
from sim.engine.program_shards import ProgramOrder, ProgramResult
from sim.world import World

if TYPE_CHECKING:
    from meshd.daemon.access.programs import ProgramIdentity
    from sim.drivers.programs.direct_requests import DirectExchange
    from sim.drivers.programs.host_api import HostApi
    from sim.engine.modelled_residents import ResidentEffect


class Programs(NamedTuple):
    """The simulated programs to which the applications of all hosts lead."""

    on_tunnel: Callable[[Host, MeshStream], Awaitable[None]]
    """The program at the exit of every tunnel."""
    on_piped_shard: Callable[[Host, str], Awaitable[None]]
    """The program of every piped shard, which is given the id of its run."""
    on_worker_stream: Callable[[MeshStream, str], Awaitable[None]]
    """The handler of the stream that a piped shard opens to its caller."""
    on_resident: Callable[[Host, int, ResidentEffect], None]
    """Starts or ends a user's resident program, for the incarnation of its host that has asked."""
    on_starved: Callable[[Host], None]
    """Kills the users' resident programs on a host that has run out of memory."""
    on_model_order: Callable[[Host], None]
    """Records the models that a host's clients have served, updated or stopped."""


class WorldApplications:
    """The streams, served models and APIs of a simulated mesh. Call `close` when the run is over.

    A host's applications start when an action or a packet first needs them, as in a daemon. The
    world calls the methods of `ApplicationHooks`.

    Args:
        plan_source: The constellation and link policy, which a model over a place needs.
    """

    on_program_error: Callable[[str, str, BaseException], None]
    """Stops the run for a program, its node and its error. The first client's run sets it."""

    def __init__(self, world: World, programs: Programs, plan_source: PlanSource | None) -> None:
        self.world = world
        self.programs = programs
        self.running: dict[str, HostApplications] = {}
        """The applications that have been started since their host last started, by host name."""
        self.disk_losses: Counter[str] = Counter()
        """The number of times that each host's files were erased or rolled back, by host name."""
        self._ends_known: dict[str, set[int]] = {}
        """The ids of the models whose tombstones each host has held on its present disk."""
        self._homes = tempfile.TemporaryDirectory(prefix="meshsim-")
        self.folder = Path(self._homes.name).resolve()
        """The temporary folder that holds the files of all hosts."""
        self.loop = GuestLoop(world)
        self.loop.start()
        self.spawned = NodePrograms(self.loop.spawn)
        self.client_threads = ClientThreads()
        self.replacements = ReplacementsInUse()
        self.requirements: set[str] = set()
        """The requirements that clients have named, which count as installed libraries."""
        self._attended: set[str] = set()
        """The names of the hosts that have a client."""
        self._earlier_files: set[Path] = set()
        """The files that the process had open before the first client."""
        self.real_shards = RealShards(self._check_interrupt, world.options.sandbox)
        self.contexts = HostContexts(world, plan_source, self.real_shards.sandbox)

    def attend(self, host: Host) -> None:
        """Give a host the daemon's API, now and after each restart."""
        if not self._attended:
            self._earlier_files = _open_files()
        self._attended.add(host.name)
        if host.node is not None:
            self.at(host).start_api()

    def run_real(self, order: ProgramOrder) -> ProgramResult:
        if order.shard.beside:
            programs = self.program_data_of(self.world.host(order.node))
            return run_beside(self.world, order, programs, self.real_shards.run)
        return self.real_shards.run(order)

    def on_resident(self, host: Host, effect: ResidentEffect) -> None:
        if self._attended:  # Only a client can have started a program that is not modelled.
            self.world.call_after(0, self.programs.on_resident, host, host.incarnation, effect)

    def on_starved(self, host: Host) -> None:
        self.contexts.servers.on_starved(host)
        if self._attended:
            self.world.call_after(0, self.programs.on_starved, host)

    def _check_interrupt(self) -> None:
        self.loop.check_interrupt()  # A stepped run replaces this callback later.

    def report_standstill(self) -> None:
        self.loop.real_waits.report_standstill(self.world.now)

    def home_of(self, host: Host) -> Path:
        """Return the real folder in which a host's applications keep files across crashes."""
        return self.folder / str(host.index)

    def program_data_of(self, host: Host) -> Path:
        """Return the part of a host's home that holds the folders of users' programs."""
        return self.home_of(host) / "programs"

    def at(self, host: Host) -> HostApplications:
        """Return the applications of a running host, ready to be called from outside trio."""
        self.loop.wake()
        applications = self.running.get(host.name)
        if applications is None:
            self.home_of(host).mkdir(exist_ok=True)
            self.running[host.name] = applications = HostApplications(self, host)
            self.loop.spawn(applications.run_until_crash)
            self.loop.run_until_idle()
            self.world.prepare_for_applications(host)
        return applications

    def context_of(self, host: Host) -> DaemonContext:
        """Return a context for look-ups at a running host, without starting its applications."""
        return self.contexts.create(host, self.home_of(host), HostDriver(self.world, host))

    def back_up_home(self, host: Host) -> None:
        """Copy the files of a host's applications, for a later `restore_home`."""
        _copy_folder(self.home_of(host), self.home_of(host).with_suffix(".backup"))

    def restore_home(self, host: Host) -> None:
        """Replace the files of a crashed host's applications with their last backup, if any."""
        _copy_folder(self.home_of(host).with_suffix(".backup"), self.home_of(host))
        self._on_disk_lost(host.name)

    def on_wiped(self, host: Host) -> None:
        shutil.rmtree(self.home_of(host), ignore_errors=True)
        self._on_disk_lost(host.name)

    def _on_disk_lost(self, name: str) -> None:
        self.disk_losses[name] += 1
        self._ends_known.pop(name, None)

    def close(self) -> None:
        """Stop all applications and remove their files."""
        try:
            self.loop.close()
        finally:
            self.client_threads.close()
            self.replacements.close()
            self.real_shards.close()
            close_log_files(self.folder)
            self._homes.cleanup()

    def on_started(self, host: Host) -> None:
        if host.name in self._attended:
            self.attend(host)
            self.spawned.on_started(host.name)
        elif self.home_of(host).exists():
            self.at(host)

    def on_killed(self, host: Host) -> None:
        if (applications := self.running.pop(host.name, None)) is not None:
            self._note_ends(host.name, applications)
            self.loop.wake()
            applications.life.cancel()
            if self.spawned.runs_on(host.name):
                self._end_programs(host)

    def _end_programs(self, host: Host) -> None:
        """Unwind the programs of a crashed host while it is down, and discard what that writes."""
        with discarding_writes(self.program_data_of(host)):
            for _ in range(CANCELLATIONS_MAX):  # Their cleanup may raise new shields.
                if self.spawned.runs_on(host.name):
                    self.spawned.on_killed(host.name)
                    self.loop.run_until_idle()
            self.release_descriptors(host)

    def release_descriptors(self, host: Host) -> None:
        """Release the locks and ports of a host's ended programs, as the end of a process does.

        Reference cycles hold them, such as that of a connection to SQLite, whose late rollback
        would delete its successor's journal.
        """
        if self._may_hold_descriptors(host):
            gc.collect()

    def _may_hold_descriptors(self, host: Host) -> bool:
        """Return whether a host's ended programs may have left a file or a bound socket open."""
        return bool(self.loop.real_waits.ports.used) or any(
            path.is_relative_to(self.home_of(host)) or not path.is_relative_to(self.folder)
            for path in _open_files() - self._earlier_files
        )

    def _note_ends(self, name: str, applications: HostApplications) -> None:
        serving = applications.serving if applications.is_serving else None
        tombstones = serving.controllers.groups.tombstones.all if serving else []
        self._ends_known.setdefault(name, set()).update(t.term.model for t in tombstones if t.name)

    def has_learnt_of_end(self, name: str, model: int) -> bool:
        """Return whether a member of a model's group has learnt of its end, and kept its disk."""
        if name in self.running:
            self._note_ends(name, self.running[name])
        return model in self._ends_known.get(name, ())

    def on_event(self, host: Host, event: Event) -> None:
        self.loop.notice_threads()
        if applications := self.running.get(host.name):
            applications.driver.on_event(event)

    def run_piped(self, host: Host, run: str) -> None:
        self.at(host).nursery.start_soon(self.programs.on_piped_shard, host, run)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, PayloadArrived | PayloadLost) and effect.port == STREAM_PORT:
            self.at(host).driver.on_stream(effect)
        elif applications := self.running.get(host.name):
            applications.driver.on_effect(effect)


@contextmanager
def discarding_writes(folder: Path) -> Iterator[None]:
    """Replace a folder after the block with a copy from before it, which has no open files."""
    before = Path(tempfile.mkdtemp(dir=folder.parent))
    _copy_folder(folder, before)
    yield
    close_log_files(folder)
    shutil.rmtree(folder, ignore_errors=True)
    if before.exists():
        before.rename(folder)


def _open_files() -> set[Path]:
    return {Path(file.path) for file in psutil.Process().open_files()}


def _copy_folder(source: Path, destination: Path) -> None:
    """Make a folder equal to another, which may not exist."""
    shutil.rmtree(destination, ignore_errors=True)
    if source.exists():
        shutil.copytree(source, destination, symlinks=True, copy_function=_copy_regular_file)


def _copy_regular_file(source: str, destination: str) -> None:
    if Path(source).is_file():  # A program may have made a socket or a named pipe.
        shutil.copy2(source, destination)


class HostApplications(Applications):
    """The applications of one simulated host, from a start to the next crash."""

    def __init__(self, shared: WorldApplications, host: Host) -> None:
        self.life = trio.CancelScope()
        self._world = shared.world
        self._host = host
        self.driver = HostDriver(shared.world, host)
        self._on_tunnel = partial(shared.programs.on_tunnel, host)
        self._on_worker_stream = shared.programs.on_worker_stream
        self._ports = shared.loop.real_waits.ports
        self._on_model_order = shared.programs.on_model_order
        self.context = shared.contexts.create(host, shared.home_of(host), self.driver)
        super().__init__(self.context, {"models": ModelsApi})
        self._api: HostApi | None = None

    def start_api(self) -> HostApi:
        """Start the daemon's handlers unless they run. Only a run with clients imports them."""
        if self._api is None:
            from sim.drivers.programs.host_api import HostApi

            self._api = HostApi(
                self._world, self._host, self.context, self, self._on_model_order, self._ports
            )
            self._api.start()
        return self._api

    async def serve(self, exchange: DirectExchange, program: ProgramIdentity | None) -> None:
        """Answer a request of the node's owner, or of a resident program."""
        api = self.start_api()
        if program:
            api.guard.act_for_program(program)
        await exchange.serve(api)

    @property
    def serving(self) -> Serving:
        return self.get(ModelsApi).serving

    @property
    def is_serving(self) -> bool:
        return self.get(ModelsApi).is_serving

    async def run_until_crash(self) -> None:
        with self.life:
            await self.run()

    async def _accept(self, stream: MeshStream, target: Target) -> None:
        if target.service == "tcp":
            await self._on_tunnel(stream)
        elif target.service == "worker":
            await self._on_worker_stream(stream, target.host)
        else:
            await super()._accept(stream, target)
