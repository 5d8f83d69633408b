"""Puts one node together with everything it runs on, and takes it apart again.

`Daemon` is one node; `DaemonEnvironment` is what the daemons of a process share, and what a
simulator replaces. The parts of a daemon know neither: they are given its `DaemonContext`.
"""

from __future__ import annotations

import math
import secrets
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import trio

from meshd.adapters.blob_store import BlobStore
from meshd.adapters.clock import MissionClock, parse_epoch
from meshd.adapters.disk_space import blobs_share_bytes
from meshd.adapters.home_lock import HomeLock
from meshd.adapters.identity import Identity, SignatureCache, load_or_create
from meshd.adapters.libp2p.client_requests import ClientRequests
from meshd.adapters.libp2p.links import Libp2pLinks, TransportLimits
from meshd.adapters.libp2p.stream import LinkLimits
from meshd.adapters.lost_store import STORE, check_store_exists
from meshd.adapters.packet_auth import PairwiseMac
from meshd.adapters.processes import raise_file_limit
from meshd.adapters.recorder import Recorder
from meshd.adapters.store import Store
from meshd.api.routes import control_app
from meshd.api.server import CapabilityGuard, metrics_app, serve_control_socket, serve_tcp
from meshd.config import Config
from meshd.contacts import ContactPlan
from meshd.core import Event, PlanLoaded
from meshd.core.ports import ClockPort, ExecutorPort
from meshd.core.revision import REVISION
from meshd.daemon.api import OPERATIONS, DaemonApi
from meshd.daemon.context import DaemonContext, LightDelay
from meshd.daemon.driver import Driver, NodePorts
from meshd.daemon.element_updates import read_updates
from meshd.daemon.handlers.clients import ClientsApi
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.listeners import Listeners
from meshd.daemon.machine_watch import watch_addresses, watch_clock
from meshd.daemon.node_names import NodeNames
from meshd.daemon.planner import ContactPlanner, PendingUpdates, PlanSource, plan_source_of
from meshd.daemon.security import (
    bootstrap_of,
    check_api_access,
    check_policy,
    check_satellite_owners,
    read_trust_policy,
)
from meshd.daemon.sky_rules import features_with, follow_sky_rules, restore_since
from meshd.daemon.upset_injector import UpsetInjector, upset_strength
from meshd.distribution import installed_version
from meshd.forwarding.failure_detector import HEARTBEAT_NS
from meshd.jobs.shard_runner import WorkPolicy
from meshd.node import Node, NodeConfig
from meshd.power.spacecraft import spacecraft_named
from meshd.recording import Journal, RecordingHeader
from meshd.sky.places import site_in
from meshd.workers.accelerators import detect_accelerators
from meshd.workers.pool import ShardExecutor, WorkerPool
from protocols.errors import MeshError
from protocols.jobspec import CPU
from protocols.link import Instance
from protocols.types import SECOND, NodeId

if TYPE_CHECKING:
    from libp2p.abc import ITransport
    from trio_typing import TaskStatus

MEGABYTE = 1 << 20


@dataclass(slots=True)
class DaemonEnvironment:
    """What the daemons of one operating-system process share: clock, workers, plans, signatures.

    The methods say what one daemon is given; sim/drivers/environment.py overrides them.
    """

    clock: MissionClock
    pool: WorkerPool
    plans: ContactPlanner = field(default_factory=ContactPlanner)
    verifier: SignatureCache = field(default_factory=SignatureCache)
    standalone: bool = False
    """Its one daemon follows the machine, which may sleep, move or be copied; a fleet does not."""
    laboratory: Laboratory = field(default_factory=Laboratory, kw_only=True)

    def identity(self, daemon: Daemon) -> Identity:
        """Its key, made at its first start."""
        return load_or_create(daemon.home / "identity.key")

    def node_clock(self, daemon: Daemon) -> ClockPort:
        """What tells its node the time."""
        return self.clock

    def transport(self, daemon: Daemon) -> ITransport | None:
        """What carries its connections; None for TCP."""
        return None

    def light_delay_mode(self, daemon: Daemon) -> LightDelay:
        """Where its frames get their light time."""
        return "held" if daemon.config.emulate_light else "none"

    def light_seconds(self, daemon: Daemon, peer: NodeId) -> float:
        """Real seconds that a frame from a node is held for, where it is; infinite behind a cut."""
        if self.laboratory.is_cut(daemon.context.me, peer):
            return math.inf
        light_ns = daemon.context.light_ns(peer, inbound=True) or 0
        return light_ns / SECOND / self.clock.speed

    def executor(self, daemon: Daemon, post: Callable[[Event], None]) -> ExecutorPort:
        """What runs its shards, and posts how they ended: worker processes, whose outputs are
        changed where its configuration asks for upsets.
        """
        config = daemon.config
        injector = None
        if config.upsets:
            rng = Random(f"upsets/{self.seed(daemon)}")
            where = partial(upset_strength, daemon.node.router, daemon.site, self.clock)
            injector = UpsetInjector(config.upsets, where, rng)
        return ShardExecutor(
            self.pool, daemon.blobs, post, config.allow_command, injector, daemon.accelerators
        )

    def seed(self, daemon: Daemon) -> str | int:
        """What seeds the chance of one life of its node."""
        return f"{daemon.identity.node_id}/{daemon.started_at}"

    def plans_for(self, daemon: Daemon) -> AsyncGenerator[ContactPlan, None]:
        """Its contact plans, each in time; none for a node under no sky."""
        return self.plans.ahead(daemon.plan_source, self.clock)

    @classmethod
    def for_config(cls, config: Config) -> DaemonEnvironment:
        epoch, anchor = parse_epoch(config.epoch) if config.epoch else (None, None)
        return cls(MissionClock(epoch, config.speed, anchor), WorkerPool())


class Daemon:
    """One node on real sockets, disk and workers. `run` lasts until `stop` or cancellation."""

    def __init__(
        self,
        home: Path,
        config: Config,
        shared: DaemonEnvironment,
        plan_source: PlanSource | None = None,
    ) -> None:
        self.home = home
        self.config = config
        self.shared = shared
        self.plan_source = plan_source or plan_source_of(config, both_rules=shared.standalone)
        if self.plan_source is not None:  # what is given to one daemon is its own
            self.plan_source = replace(self.plan_source, updates=PendingUpdates())
        self.site = config.site
        if self.plan_source is not None and config.site:
            sky = self.plan_source.sky
            self.site = sky.names[site_in(sky, config.satellite or config.city)]
        self.name = config.name or self.site
        offered = config.accelerator or (detect_accelerators() if shared.standalone else ())
        self.accelerators = tuple(name for name in offered if name != CPU)
        self.started_at = 0
        self._stop = trio.Event()

    @property
    def addresses(self) -> tuple[str, ...]:
        """Those that other nodes dial."""
        return self.context.listeners.announced

    def stop(self) -> None:
        """Ask the daemon to end, once it has drained."""
        self._stop.set()

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Live. Raises MeshError when the home, the key, the store or an address is unusable."""
        raise_file_limit()
        with HomeLock(self.home):
            self._assemble()
            try:
                await self._live(task_status)
            finally:
                self.executor.close()
                self.store.close()
                if self.recorder is not None:
                    self.recorder.close()

    def _assemble(self) -> None:
        """Everything but the links, none of it running yet."""
        shared = self.shared
        config = self.config
        check_store_exists(self.home)
        self.identity = shared.identity(self)
        rules_since = restore_since(self.home) if shared.standalone else 0
        if self.plan_source is not None:
            self.plan_source.updates.rules_since = rules_since
            self.plan_source.updates.take(read_updates(self.home))
        self.started_at = shared.clock.now()
        node_config = self._node_config()
        seed = shared.seed(self)
        self.store = Store(self.home / STORE)
        blobs = self.home / "blobs"
        limit = (config.blobs_max_mb or 0) * MEGABYTE
        self.blobs = BlobStore(blobs, limit or blobs_share_bytes(blobs))
        self.recorder = self._make_recorder(node_config, seed)
        journal = self.recorder.journal if self.recorder is not None else None
        signer = self.identity.sign
        authenticator = PairwiseMac(self.identity).authenticate
        if journal is not None:
            signer = journal.record_proofs(signer)
            authenticator = journal.record_proofs(authenticator)
        verifier = shared.verifier.verify
        self.node = Node(node_config, Random(seed), signer, verifier, authenticator)
        self.driver = Driver(self.node, journal)
        self.executor = shared.executor(self, self.driver.post)
        self.context = DaemonContext(
            home=self.home,
            config=config,
            me=self.identity.node_id,
            site=self.site,
            started_at=self.started_at,
            clock=shared.clock,
            plan_source=self.plan_source,
            node=self.node,
            driver=self.driver,
            names=NodeNames(self.identity.node_id, self.node.router),
            listeners=Listeners(self.home, config, self.identity.node_id),
            store=self.store,
            blobs=self.blobs,
            recorder=self.recorder,
            verifier=verifier,
            light_delay=shared.light_delay_mode(self),
            laboratory=shared.laboratory,
            stop=self.stop,
        )
        self.requests = ClientRequests(ClientsApi(self.context))

    def _node_config(self) -> NodeConfig:
        """Raises MeshError where other nodes would not believe this one."""
        config = self.config
        me = self.identity.node_id
        clock = self.shared.clock
        trust = read_trust_policy(config, self.home)
        check_policy(trust, me, self.site, self.shared.verifier.verify, self.started_at)
        check_satellite_owners(trust, self.plan_source)
        return NodeConfig(
            node=me,
            name=self.name or f"node-{me[-6:]}",
            site=self.site,
            work=WorkPolicy(
                config.slots,
                config.kinds,
                config.accepts_remote_jobs,
                spacecraft_named(config.craft),
            ),
            # Software is as slow in mission time as that is fast: silence is judged in real time.
            beat_ns=round(HEARTBEAT_NS * max(1.0, clock.speed)),
            trust=trust,
            bootstrap=bootstrap_of(config),
            pace=math.ceil(max(1.0, clock.speed)),
            labels=config.label,
            instance=_new_instance(clock) if self.shared.standalone else None,
            features=features_with(self.plan_source, self.accelerators),
        )

    def _make_recorder(self, node_config: NodeConfig, seed: str | int) -> Recorder | None:
        """The flight recorder, if one is wanted. Raises MeshError "unwritable-file"."""
        if not self.config.record:
            return None
        python = ".".join(map(str, sys.version_info[:3]))
        clock = self.shared.clock
        header = RecordingHeader(
            installed_version(),
            python,
            node_config,
            seed,
            self.started_at,
            clock.epoch,
            clock.speed,
            REVISION,
        )
        path = Path(self.config.record).expanduser()
        return Recorder(path, Journal(header), self.config.record_max_mb * MEGABYTE)

    async def _live(self, task_status: TaskStatus[None]) -> None:
        async with trio.open_nursery() as nursery:
            await self._start_links(nursery)
            self.api = api = DaemonApi(self.context, self.links)
            self.driver.on_notification = api.events.on_notification
            ports = NodePorts(
                clock=self.shared.node_clock(self),
                links=self.links,
                store=self.store,
                blobs=self.blobs,
                executor=self.executor,
                on_elements=api.elements.on_published,
                on_work=api.scene.work.on_step,
            )
            if self.recorder is not None:
                nursery.start_soon(self.recorder.run)
            nursery.start_soon(api.elements.run)
            await nursery.start(self.driver.run, ports, self.addresses)
            nursery.start_soon(follow_sky_rules, self.context)
            await nursery.start(self._load_plans)
            await nursery.start(api.dashboard.run)
            await nursery.start(api.applications.run)
            await api.endpoint.restore()
            app = control_app(OPERATIONS, api.bind)
            if self.config.metrics:
                metrics = metrics_app(api.metrics.text)
                await nursery.start(serve_tcp, metrics, self.config.metrics, "--metrics")
            if self.config.api:
                guarded = CapabilityGuard(api.shared_app(), partial(check_api_access, self.context))
                await nursery.start(serve_tcp, guarded, self.config.api, "--api")
            await nursery.start(serve_control_socket, app, self.home)  # last: it means "up"
            async with trio.open_nursery() as watchers:
                if self.shared.standalone:
                    watchers.start_soon(watch_clock, self.context)
                    watchers.start_soon(watch_addresses, self.context, self.links)
                with self.shared.laboratory.joined(self.context.me, self.links):
                    task_status.started()
                    await self._stop.wait()
                watchers.cancel_scope.cancel()  # a daemon that drains is not to start anew
            await api.shutdown.leave()
            nursery.cancel_scope.cancel()

    async def _start_links(self, nursery: trio.Nursery) -> None:
        if self.shared.standalone:
            await self.context.listeners.survey()
        first, *others = self.context.listeners.choices()
        try:
            await self._listen(nursery, first)
        except MeshError as error:
            if not others or error.code != "cannot-listen":
                raise
            await self._listen(nursery, others[0])

    async def _listen(self, nursery: trio.Nursery, listen: tuple[str, ...]) -> None:
        shared = self.shared
        held = self.context.light_delay == "held"
        self.links = Libp2pLinks(
            self.identity,
            listen,
            self.driver.post,
            room=self.driver.wait_for_capacity,
            requests=self.requests,
            emulate=partial(shared.light_seconds, self) if held else None,
            limits=TransportLimits(link=LinkLimits(rate_mbps=self.config.emulate_rate_mbps)),
            transport=shared.transport(self),
            now=shared.clock.now,
        )
        self.context.listeners.on_bound(await nursery.start(self.links.run))

    async def _load_plans(
        self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Keep the node's plan ahead of the clock."""
        async with aclosing(self.shared.plans_for(self)) as plans:
            async for plan in plans:
                self.driver.post(PlanLoaded(plan))
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
        task_status.started()


def _new_instance(clock: MissionClock) -> Instance:
    if clock.follows_utc:
        return Instance(secrets.token_hex(8))
    return Instance(secrets.token_hex(8), clock.epoch, clock.anchor_real, clock.speed)
