"""`WorldApplications`, the part of a `World` that runs the daemon's streams and model serving.

The code of `meshd/daemon/applications` and `meshd/apps` runs unchanged on a `GuestLoop`. Only its
surroundings are replaced: the driver, the blob store and the model worker.
"""

from __future__ import annotations

import shutil
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple, cast

import trio

from meshd.apps.serving.routes import ModelsApi
from meshd.apps.serving.serving import Serving
from meshd.core import (
    BlobFailed,
    BlobsHeld,
    BlobStored,
    Effect,
    Event,
    JobSubmitted,
    Note,
    PayloadArrived,
    PayloadLost,
)
from meshd.daemon.applications.loader import Applications
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Driver
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.node_names import NodeNames
from meshd.daemon.planner import PlanSource
from meshd.daemon.saved_files import RestoreFailures
from meshd.host.adapters.clock import MissionClock
from meshd.host.config import Config
from protocols.features import STREAM_PORT
from protocols.stream import Target
from protocols.types import Cid, Instant
from sim.drivers.guest_loop import GuestLoop
from sim.drivers.modelled_worker import open_modelled_worker
from sim.engine.host import Host
from sim.engine.random_streams import random_stream
from sim.world import World

SUBMISSION_POLL_S = 0.01
"""Interval at which an application checks whether its node has taken a job."""


class Programs(NamedTuple):
    """The simulated programs to which the applications of all hosts lead."""

    on_tunnel: Callable[[Host, MeshStream], Awaitable[None]]
    """The program at the exit of every tunnel."""
    on_piped_shard: Callable[[Host, str], Awaitable[None]]
    """The program of every piped shard, which is given the id of its run."""
    on_worker_stream: Callable[[MeshStream, str], Awaitable[None]]
    """The handler of the stream that a piped shard opens to its caller."""


class WorldApplications:
    """The streams and served models of a simulated mesh. Call `close` when the run is over.

    A host's applications start when an action or a packet first needs them, as in a daemon. The
    world calls the methods of `ApplicationHooks`.

    Args:
        plan_source: The constellation and link policy, which a model over a place needs.
    """

    def __init__(self, world: World, programs: Programs, plan_source: PlanSource | None) -> None:
        self.world = world
        self.programs = programs
        self.plan_source = plan_source
        self.running: dict[str, HostApplications] = {}
        """The applications that have been started since their host last started, by host name."""
        self.disk_losses: Counter[str] = Counter()
        """The number of times that each host's files were erased or rolled back, by host name."""
        self._ends_known: dict[str, set[int]] = {}
        """The ids of the models whose tombstones each host has held on its present disk."""
        self._homes = tempfile.TemporaryDirectory(prefix="meshsim-")
        self.loop = GuestLoop(world)
        self.loop.start()

    def home_of(self, host: Host) -> Path:
        """Return the real folder in which a host's applications keep files across crashes."""
        return Path(self._homes.name, str(host.index))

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
        return _context_of(self, host, _HeapDriver(self.world, host))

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
            self._homes.cleanup()

    def on_started(self, host: Host) -> None:
        if self.home_of(host).exists():
            self.at(host)

    def on_killed(self, host: Host) -> None:
        if (applications := self.running.pop(host.name, None)) is not None:
            self._note_ends(host.name, applications)
            self.loop.wake()
            applications.life.cancel()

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
        if isinstance(event, BlobStored) and host.name in self.running:
            self.at(host).driver.notify(event)

    def run_piped(self, host: Host, run: str) -> None:
        self.at(host).nursery.start_soon(self.programs.on_piped_shard, host, run)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, PayloadArrived | PayloadLost) and effect.port == STREAM_PORT:
            self.at(host).driver.on_stream(effect)
        elif isinstance(effect, BlobFailed) and host.name in self.running:
            self.at(host).driver.notify(effect)


def _copy_folder(source: Path, destination: Path) -> None:
    """Make a folder equal to another, which may not exist."""
    shutil.rmtree(destination, ignore_errors=True)
    if source.exists():
        shutil.copytree(source, destination)


class HostApplications(Applications):
    """The applications of one simulated host, from a start to the next crash."""

    def __init__(self, shared: WorldApplications, host: Host) -> None:
        self.life = trio.CancelScope()
        self.driver = _HeapDriver(shared.world, host)
        self._on_tunnel = partial(shared.programs.on_tunnel, host)
        self._on_worker_stream = shared.programs.on_worker_stream
        self.context = _context_of(shared, host, self.driver)
        super().__init__(self.context, {"models": ModelsApi})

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


class _HeapDriver(Driver):
    """A daemon's `Driver` that leaves the running of its node to the simulator."""

    def __init__(self, world: World, host: Host) -> None:
        super().__init__(host.running)
        self._world = world
        self._host = host

    def post(self, event: Event) -> None:
        if self._host.node is self.node:  # Tasks still clean up after a crash.
            if isinstance(event, BlobsHeld):
                self._host.model_blobs.update(event.cids)
            self._world.post(self._host, event)

    async def submit(self, event: Event) -> None:
        """Post a job, and wait until the node has taken it, which a paused node does late."""
        assert isinstance(event, JobSubmitted)
        self.post(event)
        while self.node.scheduler.coordinator.find(event.job) is None:  # noqa: ASYNC110 - no event
            await trio.sleep(SUBMISSION_POLL_S)

    def report(self, note: Note) -> None:
        self._world.recorder.record(note, self._world.now)
        is_takeover = note.code == "model-taken-over"
        self._world.sometimes("a standby took over as a model's controller", is_takeover)
        if note.code == "model-cancelled":
            self._world.sometimes(f"a model was cancelled: {note.fields['reason']}")

    def notify(self, notification: BlobStored | BlobFailed) -> None:
        self._notify(notification)


def _context_of(shared: WorldApplications, host: Host, driver: Driver) -> DaemonContext:
    """Return the parts of a daemon's context that streams, model serving and executors use."""
    world = shared.world

    def local_time() -> Instant:
        return host.local_time(world.now)

    @contextmanager
    def using(*cids: Cid) -> Iterator[list[Path]]:
        yield [Path(cid) for cid in cids]

    rng = random_stream(world.seed, host.name, "applications", host.incarnation)
    laboratory = Laboratory()
    laboratory.random_id = partial(rng.getrandbits, 62)
    laboratory.open_model_worker = partial(open_modelled_worker, host)
    context = SimpleNamespace(
        home=shared.home_of(host),
        config=Config(name=host.name, slots=host.config.work.slots, accept_jobs="yes"),
        me=host.id,
        clock=MissionClock(0, 1.0, 0, time_ns=local_time, monotonic_ns=local_time),
        plan_source=shared.plan_source,
        node=driver.node,
        driver=driver,
        names=NodeNames(host.id, driver.node.router),
        blobs=SimpleNamespace(
            has=lambda cid: host.blobs.size(cid) is not None,
            using=using,
            verify=lambda cid: host.blobs.verify(cid),
        ),
        laboratory=laboratory,
        restore_failures=RestoreFailures(driver),
        lattice=None,
        check_store=lambda size: None,
    )
    return cast(DaemonContext, context)
