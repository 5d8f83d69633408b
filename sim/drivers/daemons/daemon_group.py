"""Runs the daemons of an experiment that live in this process, and executes commands on them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias, cast

import msgspec
import trio
from msgspec import UNSET

from meshd.base.mesh_tables import Hardware, daemon_settings
from meshd.core import (
    BlobStored,
    LetterArrived,
    LetterPosted,
    LetterTaken,
    PayloadOffered,
    RecordsLoaded,
    StandingLinkRequested,
)
from meshd.core.answers import RequestRefusal
from meshd.daemon.daemon import Daemon
from meshd.daemon.driver import Notification
from meshd.daemon.handlers.job_admission import reclaim_blobs
from meshd.daemon.planner import PlanSource
from meshd.demo.fleet import DaemonFleet
from meshd.host.config import MEMORY_MB_MAX, Config
from meshd.scheduler.jobs.states import JobView
from meshd.scheduler.power.solar_supply import PowerTotals
from protocols.errors import MeshError
from protocols.forward import PacketIds
from protocols.jobspec import JobSpec
from protocols.letter import INBOX
from protocols.packet_labels import PacketLabel
from protocols.record import Record
from protocols.types import SECOND, Cid, Duration, Instant, PacketId
from sim.drivers.daemons.commands import (
    AwaitAnswer,
    Command,
    GetCounters,
    GetHeld,
    GetJobs,
    GetPowerTotals,
    GetPresences,
    GetSnapshots,
    KeepLink,
    KillDaemon,
    LoadRecords,
    MarkModelled,
    PostRequest,
    PublishFile,
    ReportNote,
    SendLetter,
    SendPacket,
    SendReply,
    SetClockSkew,
    SetImpairment,
    SetPartitions,
    SetPaused,
    StartClock,
    StartDaemons,
    UploadBlob,
    UploadJob,
)
from sim.drivers.daemons.environment import ExperimentEnvironment, RealEnvironment
from sim.drivers.daemons.shard_workers import MixedWorkers
from sim.engine.repeated_bytes import Content
from sim.engine.requests import NO_ANSWER, SOURCE_DOWN, Answer
from sim.engine.simulator import LETTER_READ_DELAY_NS
from sim.outcomes.client_work import ClientWork, watch_clients
from sim.outcomes.job_answers import with_prediction
from sim.outcomes.power import PowerLog
from sim.outcomes.recorder import letter_payload, packets_held_by, predicted_arrival
from sim.outcomes.samples import NodeSnapshot, planned_pairs, snapshot_nodes
from sim.outcomes.service_turns import TurnCounter
from sim.scenario.craft import craft_of
from sim.scenario.hardware import Computer, computers_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.scenario.workload import stored_file, stored_job

if TYPE_CHECKING:
    from trio_typing import TaskStatus

NotificationCallback: TypeAlias = Callable[[Notification | ClientWork, Instant], None]


@dataclass(slots=True)
class _PostedRequest:
    """A request whose answer the controller has not collected yet."""

    node: str
    answer: Answer = NO_ANSWER
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)


class LocalDaemonGroup:
    """Executes experiment commands on a fleet of daemons in this process.

    `on_notification` is called with every notification from a daemon and its mission time.
    """

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        environment: ExperimentEnvironment,
        fleet: DaemonFleet,
        on_notification: NotificationCallback,
    ) -> None:
        self._scenario = scenario
        self._setting = setting
        self._environment = environment
        self.fleet = fleet
        self._on_notification = on_notification
        self.on_started: Callable[[Daemon], None] = lambda daemon: None
        """An observer of each daemon that the group starts."""
        self._ids = {name: environment.node_id_of(name) for name in setting.names}
        self._watching = ExitStack()
        self._power = PowerLog()
        self._turns = TurnCounter()
        self._posted: dict[int, _PostedRequest] = {}
        self._handled = 0
        """The number of events handled by daemons that have since been killed."""
        self._table: dict[type, Callable[[Any], object]] = {
            GetPresences: lambda command: tuple(map(self._presence, command.names)),
            LoadRecords: self._load_records,
            KeepLink: self._keep_link,
            SendPacket: self._send_packet,
            SendLetter: self._send_letter,
            UploadJob: self._upload_job,
            PublishFile: self._publish_file,
            UploadBlob: lambda command: _store(self._running(command.name), command.data),
            MarkModelled: lambda command: environment.modelled_blobs.update(command.cids),
            KillDaemon: self._kill,
            SetPartitions: environment.set_partitions,
            SetImpairment: environment.set_impairment,
            SetPaused: self._set_paused,
            SetClockSkew: self._skew,
            ReportNote: self._report,
            GetSnapshots: self._snapshots,
            GetHeld: self._held,
            GetJobs: self._jobs,
            GetCounters: self._counters,
            GetPowerTotals: self._power_totals,
        }

    @property
    def now(self) -> Instant:
        return self._environment.clock.now()

    async def execute[A](self, command: Command[A]) -> A:
        """Execute a command and return its reply. The commands in the table do not block."""
        answer: object = None
        if isinstance(command, StartDaemons):
            answer = tuple([await self._start_daemon(name) for name in command.names])
        elif isinstance(command, StartClock):
            await self._start_clock(command)
        elif isinstance(command, PostRequest):
            answer = await self.fleet.nursery.start(self._request, command)
        elif isinstance(command, AwaitAnswer):
            await self._posted[command.number].ended.wait()
            answer = self._posted.pop(command.number).answer
        else:
            answer = self._table[type(command)](command)
        return cast(A, answer)

    # --- lifecycle and faults -------------------------------------------------------------------

    async def _start_daemon(self, name: str) -> str:
        """Start a daemon and return its address.

        If the daemon was killed, this first waits for it to release its home, which takes up to 0.2
        s.
        """
        setting = self._setting
        computer = computers_of(self._scenario, setting)[name]
        satellite = setting.kinds[setting.names.index(name)] == "satellite"
        site = name if setting.is_site(name) else ""
        craft = craft_of(self._scenario, setting.folder) if satellite else None
        if craft is not None:
            self.fleet.shared.crafts[craft.name] = craft
        config = Config(
            name=name,
            satellite=site if satellite else "",
            city="" if satellite else site,
            craft="none" if craft is None else craft.name,
            allow_command=self._environment.options.allow_commands,
            announce_condition=computer.announces_condition,
            **daemon_settings(_hardware_of(name, computer, setting)),
        )
        if isinstance(self._environment, RealEnvironment):
            # Loopback works at all times, but this driver's true passes are those of the plan.
            config = msgspec.structs.replace(config, pass_tolerance="0s")
        source = PlanSource(setting.sky, setting.policy) if setting.sky and setting.policy else None
        self.fleet.shared.placement = setting.placement
        await self.fleet.wait_ended(name)
        daemon = await self.fleet.start(name, config, source)
        self._subscribe(daemon)
        self.on_started(daemon)
        return daemon.addresses[0]

    def _subscribe(self, daemon: Daemon) -> None:
        """Forward a daemon's notifications to the callback, and read its letters after a delay."""

        def on_notification(notification: Notification) -> bool:
            self._on_notification(notification, self.now)
            if isinstance(notification, LetterArrived):
                if payload := letter_payload(daemon.node, notification):
                    self._on_notification(payload, self.now)
                    scenario_ids = PacketIds(payload.source, PacketLabel.SIMULATED_APPLICATION)
                    if not scenario_ids.matches(payload.packet):
                        return False  # A client has sent it, and a client will read it.
                taken = LetterTaken(notification.number)
                self._environment.call_at(
                    self.now + LETTER_READ_DELAY_NS, daemon.driver.post, taken
                )
            return False  # already handled, so the subscription must not queue it

        self._watching.enter_context(daemon.driver.subscribe(on_notification))
        watch_clients(daemon.node, lambda work: self._on_notification(work, self.now))

    async def _start_clock(self, command: StartClock) -> None:
        await self._environment.start_clock(command.real_start)
        for daemon in self.fleet.daemons.values():
            # This empty event wakes the daemon, which went to sleep while the clock was stopped.
            daemon.driver.post(RecordsLoaded(()))

    def _kill(self, command: KillDaemon) -> tuple[PacketId, ...]:
        daemon = self._daemon(command.name)
        if daemon is None:
            return ()
        self._handled += daemon.driver.handled
        custody = _held_by(daemon)
        self._power.on_node_ended(daemon.node, self.now)
        self._turns.read(command.name, daemon.node)
        self._environment.disconnect(command.name)
        self.fleet.kill(command.name)
        for posted in self._posted.values():
            if posted.node == command.name:
                posted.scope.cancel()
        return custody

    def _set_paused(self, command: SetPaused) -> None:
        daemon = self._daemon(command.name)
        if daemon is not None:
            daemon.driver.set_paused(still=command.paused)
            if isinstance(daemon.workers, MixedWorkers):
                daemon.workers.set_paused(paused=command.paused)

    def _skew(self, command: SetClockSkew) -> None:
        self._environment.set_clock_skew(command)
        daemon = self._daemon(command.name)
        if daemon is not None:
            # This empty event wakes the daemon, whose sleep was computed with its old clock.
            daemon.driver.post(RecordsLoaded(()))

    def _report(self, command: ReportNote) -> None:
        for daemon in self.fleet.daemons.values():
            daemon.driver.report(command.note)

    def _presence(self, name: str) -> tuple[Record, ...]:
        daemon = self._daemon(name)
        return daemon.node.gossip.presence(daemon.identity.node_id) if daemon else ()

    def _load_records(self, command: LoadRecords) -> None:
        for name, records in command.records:
            daemon = self._daemon(name)
            if daemon is not None:
                daemon.driver.post(RecordsLoaded(records))

    def _keep_link(self, command: KeepLink) -> None:
        daemon = self._daemon(command.name)
        if daemon is not None:
            daemon.driver.post(StandingLinkRequested(command.node, command.address))

    # --- work -----------------------------------------------------------------------------------

    def _send_packet(self, command: SendPacket) -> SendReply | None:
        daemon = self._daemon(command.source)
        if daemon is None:
            return None
        now = self.now
        here = daemon.identity.node_id
        expected = predicted_arrival(
            daemon.node.router, here, command.destination, command.port, now
        )
        what = (command.port, bytes(command.size_bytes), command.lifetime_ns, command.durable)
        daemon.driver.post(PayloadOffered(command.packet, command.destination, *what))
        return SendReply(now, *expected)

    def _send_letter(self, command: SendLetter) -> bool:
        daemon = self._daemon(command.source)
        if daemon is None:
            return False
        body = bytes(command.size_bytes)
        options = (command.lifetime_ns, command.stream, command.is_urgent)
        posted = LetterPosted(command.letter, command.destination, INBOX, body, *options)
        daemon.driver.post(posted)
        return True

    def _upload_job(self, command: UploadJob) -> JobSpec:
        seed = self._environment.run_seed
        store = partial(_store, self._running(command.action.source))
        return stored_job(seed, command.action, command.number, store, self._ids.__getitem__)

    async def _request(self, command: PostRequest, task_status: TaskStatus[Duration]) -> None:
        """Post a request, and keep its answer for `AwaitAnswer`."""
        request = command.request
        posted = self._posted[command.number] = _PostedRequest(request.node)
        daemon = self._daemon(request.node)
        task_status.started(request.patience_at(daemon.node, len(self._ids)) if daemon else 0)
        with posted.scope:
            try:
                context = self._running(request.node).context
                self._turns.read(request.node, context.node)
                body = with_prediction(request.body, context, self._setting.sky)
                facts = context.facts_for(command.cids, 0)
                reclaim_blobs(context, command.cids)
                posted.answer = await context.driver.request(body, request.caller, facts)
            except MeshError as error:
                posted.answer = RequestRefusal.from_error(error)
        posted.ended.set()

    def _publish_file(self, command: PublishFile) -> bool:
        daemon = self._daemon(command.action.source)
        if daemon is None:
            return False
        seed = self._environment.run_seed
        store = partial(_store, daemon)
        action = command.action
        refusal = daemon.node.files.refusal
        if refusal(action.name, action.size_bytes) in ("files-full", "standing-full"):
            return False
        try:
            event = stored_file(seed, action, store, self.now)
        except MeshError as error:
            if error.code not in ("store-full", "disk-full", "blob-too-large"):
                raise
            return False
        daemon.driver.post(event)
        return not refusal(event.name, event.size, event.cid)

    # --- queries --------------------------------------------------------------------------------

    def _snapshots(self, command: GetSnapshots) -> tuple[NodeSnapshot, ...]:
        nodes = {name: daemon.node for name, daemon in self.fleet.daemons.items()}
        planned = planned_pairs(self._setting.plan, self._setting.cabled, self.now)
        return tuple(snapshot_nodes(nodes, planned, self._ids, self.now))

    def _held(self, command: GetHeld) -> tuple[PacketId, ...]:
        return tuple(each for daemon in self.fleet.daemons.values() for each in _held_by(daemon))

    def _jobs(self, command: GetJobs) -> tuple[JobView | None, ...]:
        daemons = [(self._daemon(name), job) for name, job in command.jobs]
        return tuple(d.node.scheduler.find(job) if d else None for d, job in daemons)

    def _counters(self, command: GetCounters) -> dict[str, float]:
        living = sum(daemon.driver.handled for daemon in self.fleet.daemons.values())
        nodes = ((name, daemon.node) for name, daemon in self.fleet.daemons.items())
        return {
            "events": self._handled + living,
            "connections": self._environment.connections,
            "service_turns": self._turns.total(nodes),
        }

    def _power_totals(self, command: GetPowerTotals) -> list[PowerTotals]:
        return self._power.totals((each.node for each in self.fleet.daemons.values()), self.now)

    def _running(self, name: str) -> Daemon:
        """Return the named daemon, or raise "source-down"."""
        daemon = self._daemon(name)
        if daemon is None:
            raise SOURCE_DOWN.as_error()
        return daemon

    def _daemon(self, name: str) -> Daemon | None:
        return self.fleet.daemons.get(name)


def _held_by(daemon: Daemon) -> tuple[PacketId, ...]:
    """Return the ids of the packets in a daemon's custody, and of those offered in its inbox."""
    offers = (each for each in daemon.driver.unhandled if isinstance(each, PayloadOffered))
    return (*packets_held_by(daemon.node), *(offer.packet for offer in offers))


def _hardware_of(name: str, computer: Computer, setting: Topology) -> Hardware:
    """Return the one table that gives a daemon the computer of a scenario's node."""
    blobs_max_bytes, files, results = computer.storage
    return Hardware(
        nodes=name,
        slots=computer.slots,
        memory_mb=computer.memory_mb or MEMORY_MB_MAX,  # No run depends on this machine's size.
        speed=computer.work_policy().speed,
        blobs_max_mb=blobs_max_bytes >> 20 or UNSET,
        files_max_age=f"{files.age_ns / SECOND:f}s" if files.age_ns else UNSET,
        files_max_mb=files.size_bytes >> 20 or UNSET,
        results_max_age=f"{results.age_ns / SECOND:f}s" if results.age_ns else UNSET,
        results_max_mb=results.size_bytes >> 20 or UNSET,
        labels=computer.labels,
        transfer_memory_mb=computer.budget_mb(setting.planned_links(name)),
    )


def _store(daemon: Daemon, data: Content) -> Cid:
    cid = daemon.blobs.put(data[:])
    daemon.driver.post(BlobStored(cid, len(data)))
    return cid
