"""The base class of the `full` and `real` drivers, which run a mesh of complete daemons.

The daemons are divided into groups, one per process, and controlled through commands (commands.py).
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable
from copy import copy
from typing import Any

import trio
from msgspec.structs import replace

from meshd.base.units import parse_offset
from meshd.orbits.sky import parse_duration
from meshd.scheduler.jobs.states import JobView
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.types import Instant, JobId, NodeId, PacketId
from sim.drivers.daemons.commands import (
    Command,
    DaemonGroup,
    GetCounters,
    GetHeld,
    GetJobs,
    GetPowerTotals,
    GetPresences,
    GetSnapshots,
    KeepLink,
    KillDaemon,
    LoadRecords,
    PublishFile,
    SendLetter,
    SendPacket,
    SetClockSkew,
    SetImpairment,
    SetPartitions,
    SetPaused,
    StartDaemons,
)
from sim.drivers.daemons.daemon_jobs import DaemonJobClient
from sim.drivers.daemons.daemon_operator import DaemonOperator
from sim.drivers.daemons.daemon_requests import DaemonRequests
from sim.engine.host import SkewedClock
from sim.invariants.packets import check_packet_conservation, packets_so_far
from sim.outcomes.outcome import JobOutcome, LetterOutcome, Outcome, PacketOutcome
from sim.outcomes.power import power_counters
from sim.outcomes.recorder import OutcomeRecorder, job_outcome
from sim.outcomes.samples import Census, NodeSnapshot, SampleLog, census_of, planned_pairs
from sim.scenario.actions import (
    Action,
    Calm,
    Cut,
    Disturb,
    Drain,
    Heal,
    Kill,
    LifecycleAction,
    Mend,
    Outage,
    Partition,
    Pause,
    Ping,
    Post,
    Publish,
    Recover,
    Restart,
    Restore,
    Resume,
    Send,
    Skew,
    Start,
)
from sim.scenario.actions.faults import HealPartition
from sim.scenario.driver_support import unsupported_reason
from sim.scenario.errors import Unsupported
from sim.scenario.node_selection import as_names, select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.scenario.workload import busiest_holder


class DaemonMesh(ABC):
    """A `Mesh` of complete daemons. Subclasses decide where they run and how time advances."""

    driver = ""

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        seed: int,
        nursery: trio.Nursery,
        id_of: Callable[[str], NodeId],
    ) -> None:
        self.seed = seed
        self.start = scenario.start
        self.names = setting.names
        self.groups: tuple[DaemonGroup, ...] = ()
        self.recorder = OutcomeRecorder(self._name_of)
        self._scenario = scenario
        self._setting = setting
        self._nursery = nursery
        self.on_started: Callable[[str], None] = lambda name: None
        """A callback for each daemon that has started after the launch."""
        self._skews: dict[str, SkewedClock] = {}
        self.on_killed: Callable[[str], None] = lambda name: None
        """A callback for each daemon that is about to be killed."""
        self.requests = DaemonRequests(self, self._group_of, nursery)
        self._id = {name: id_of(name) for name in self.names}
        self._by_id = {node: name for name, node in self._id.items()}
        self._ids = {
            name: PacketIds(node, PacketLabel.SIMULATED_APPLICATION)
            for name, node in self._id.items()
        }
        self._number = {name: number for number, name in enumerate(self.names)}
        self._alive: dict[str, str] = {}
        """The addresses of the daemons that are running, by name."""
        self._ever_started: dict[str, None] = {}
        """The names of all daemons that have been started at least once, as an ordered set."""
        self._restarts: dict[str, trio.Event] = {}
        """The event that signals the completion of each restart in progress, by daemon."""
        self._log = SampleLog(scenario.start)
        self._partitions = SetPartitions()
        self._operator = DaemonOperator(self, self.requests, self._id.__getitem__)
        self._table = self._action_table()

    def _action_table(self) -> dict[type, Callable[[Any], Coroutine[Any, Any, str | None]]]:
        """Return the function that performs each kind of action."""
        return {
            Send: self._send,
            Ping: self._send,
            Post: self._post,
            Publish: self._publish_file,
            **DaemonJobClient(self, self._group_of, self.requests, self._id.__getitem__).table,
            **self._operator.table,
            Start: lambda action: self._start_and_connect(as_names(action.nodes)),
            Kill: self._kill,
            Restart: self._restart,
            Partition: lambda action: self._partition(as_names(action.nodes), apart=True),
            HealPartition: lambda action: self._partition(action.nodes, apart=False),
            Outage: lambda action: self._outage(as_names(action.nodes), out=True),
            Restore: lambda action: self._outage(as_names(action.nodes), out=False),
            Cut: lambda action: self._cut(action.between, cut=True),
            Mend: lambda action: self._cut(action.between, cut=False),
            Heal: lambda action: self._set_partitions(SetPartitions()),
            Pause: lambda action: self._each(action, lambda name: SetPaused(name, True)),
            Resume: lambda action: self._each(action, lambda name: SetPaused(name, False)),
            Skew: lambda action: self._each(action, lambda name: self._note(_skewed(name, action))),
            Disturb: self._set_impairment,
            Calm: self._set_impairment,
            Recover: lambda action: self._recover(),
        }

    async def launch(self) -> None:
        """Start and connect all daemons, except those that the scenario lists as `asleep`.

        Starting the daemons takes no mission time.
        """
        asleep = self._scenario.node.asleep
        sleepers = set(select_nodes(self.names, asleep, "node.asleep")) if asleep else set()
        awake = tuple(name for name in self.names if name not in sleepers)
        await self._start_daemons(awake)
        await self._start_clock()
        await self._introduce(awake)
        await self._connect_cables(awake)

    @abstractmethod
    async def _start_clock(self) -> None:
        """Let mission time start running. This is called once all initial daemons are up."""

    # --- Mesh -----------------------------------------------------------------------------------

    @property
    @abstractmethod
    def now(self) -> Instant: ...

    @abstractmethod
    async def run_until(self, at: Instant) -> None: ...

    async def run_until_arrival(self, at: Instant) -> None:
        with trio.CancelScope() as scope:
            self.recorder.on_arrival = scope.cancel
            await self.run_until(at)

    def check_possible(self, action: Action) -> None:
        if why := unsupported_reason(action, self.driver):
            word = type(action).__struct_config__.tag
            raise Unsupported(f"the {self.driver} driver cannot {word!r}: {why}")

    async def act(self, action: Action) -> str:
        self.check_possible(action)
        if self._log.awaits_convergence and isinstance(action, LifecycleAction):
            self._log.observe(await self._census(), self.now)
        if isinstance(action, Kill | Pause | Drain):  # These would miss a daemon that is starting.
            for name in as_names(action.nodes):
                if name in self._restarts:
                    await self._restarts[name].wait()
        return await self._table[type(action)](action) or ""

    async def sample(self) -> None:
        self._log.add(await self._census(), self.now)

    async def _census(self) -> Census:
        snapshots = await self._snapshots()
        setting = self._setting
        return census_of(snapshots, planned_pairs(setting.plan, setting.cabled, self.now))

    async def busiest_holder(self) -> str:
        views = await self._jobs()
        return busiest_holder((view for view in views if view is not None), self._name_of)

    async def job(self, key: JobId) -> JobOutcome:
        log = self.recorder.job_log(key).original or self.recorder.job_log(key)
        name = self._name_of(log.node)
        (view,) = await self._group_of(name).execute(GetJobs(((name, log.job),)))
        return job_outcome(log, view, self._name_of)

    async def finish(self) -> None:
        check_packet_conservation(self.recorder, await self._held())

    async def outcome(self) -> Outcome:
        recorder = self.recorder
        packets = packets_so_far(recorder, await self._held())
        counted = await self._execute_all([(host, GetCounters()) for host in self.groups])
        counters = {what: sum(counts[what] for counts in counted) for what in counted[0]}
        counters["service_turns"] += recorder.turns.total()
        if not self._operator.has_services:
            del counters["service_turns"]
        power = await self._execute_all([(host, GetPowerTotals()) for host in self.groups])
        return Outcome(
            driver=self.driver,
            seed=self.seed,
            start=self.start,
            finish=self.now,
            nodes=self.names,
            packets=packets,
            lost_at=dict(recorder.lost_at),
            letters=tuple(map(copy, recorder.letters.values())),
            jobs=tuple([await self.job(key) for key in list(recorder.jobs)]),
            client_jobs=tuple([await self.job(key) for key in list(recorder.client_jobs)]),
            samples=tuple(self._log.samples),
            counters={
                **counters,
                **power_counters([totals for group in power for totals in group]),
                "packets_repeated": recorder.repeated,
                **{f"note.{code}": count for code, count in sorted(recorder.notes.items())},
            },
            broken=recorder.failures,
        )

    # --- lifecycle ------------------------------------------------------------------------------

    def is_up(self, name: str) -> bool:
        """Return whether the daemon of this name is running."""
        return name in self._alive

    async def _start_daemons(self, names: tuple[str, ...]) -> None:
        groups = self._by_group(names)
        self._ever_started.update(dict.fromkeys(names))
        begun = await self._execute_all([(host, StartDaemons(group)) for host, group in groups])
        for (_, group), addresses in zip(groups, begun, strict=True):
            self._alive.update(zip(group, addresses, strict=True))

    async def _introduce(self, names: tuple[str, ...]) -> None:
        """Exchange presence records between these daemons and their running planned neighbours."""
        plan = self._setting.plan
        if plan is None:
            return
        pairs: list[tuple[str, str]] = []
        for name in names:
            if name in plan.names:
                contacts = plan.contacts_of(plan.index_of(name))
                near = dict.fromkeys(plan.names[contact.peer] for contact in contacts)
                pairs += [(name, other) for other in near if other in self._alive]
        requests = self._by_group(dict.fromkeys(name for pair in pairs for name in pair))
        found = await self._execute_all([(host, GetPresences(group)) for host, group in requests])
        signed = {
            name: records
            for (_, group), rosters in zip(requests, found, strict=True)
            for name, records in zip(group, rosters, strict=True)
        }
        deliveries = [pair for a, b in pairs for pair in ((a, signed[b]), (b, signed[a]))]
        await self._execute_all(
            [
                (
                    host,
                    LoadRecords(
                        tuple((name, records) for name, records in deliveries if name in group)
                    ),
                )
                for host, group in requests
            ]
        )

    async def _connect_cables(self, names: tuple[str, ...]) -> None:
        """Request a standing link for every cable that has one of these daemons at an end.

        The cable's first node dials the second.
        """
        for a, b, _ in self._setting.cables:
            address = self._address_of(b)
            if a in self._alive and address and (a in names or b in names):
                await self._group_of(a).execute(KeepLink(a, self._id[b], address))

    def _address_of(self, name: str) -> str:
        """Return the address on which a daemon listens, or "" if it is not known yet."""
        return self._alive.get(name, "")

    async def _start_and_connect(self, names: tuple[str, ...]) -> None:
        names = tuple(name for name in names if name not in self._alive)
        await self._start_daemons(names)
        await self._introduce(names)
        await self._connect_cables(names)
        for name in names:
            self.on_started(name)

    def local_time(self, name: str, now: Instant) -> Instant:
        """Return what a daemon's clock shows under the action `skew`, without asking it."""
        return self._skews[name].read(now) if name in self._skews else now

    def _note(self, skew: SetClockSkew) -> SetClockSkew:
        shown = self.local_time(skew.name, self.now)
        self._skews[skew.name] = SkewedClock(self.now, skew.offset_ns, skew.drift_ppm, shown)
        return skew

    async def _kill(self, action: Kill) -> None:
        for name in as_names(action.nodes):
            if self._alive.pop(name, None) is not None:
                self.on_killed(name)
                custody = await self._group_of(name).execute(KillDaemon(name))
                self.recorder.on_node_killed(custody, self.now)

    async def _restart(self, action: Restart) -> None:
        """Restart daemons in the background, as soon as the killed ones have released
        their homes.
        """
        for name in as_names(action.nodes):
            if name not in self._alive and name not in self._restarts:
                self._restarts[name] = trio.Event()
                self._nursery.start_soon(self._complete_restart, name)

    async def _complete_restart(self, name: str) -> None:
        await self._start_and_connect((name,))
        self._restarts.pop(name).set()

    # --- actions --------------------------------------------------------------------------------

    async def _send(self, action: Send | Ping) -> str:
        port = "ping" if isinstance(action, Ping) else "app"
        source = action.source
        there = self._id[action.destination]
        packet = self._ids[source].next(self.now)
        sent = PacketOutcome(packet, source, action.destination, port, action.size_bytes, self.now)
        self.recorder.sent[packet] = sent
        lifetime_ns = parse_duration(action.lifetime)
        durable = isinstance(action, Send) and action.durable
        command = SendPacket(packet, source, there, port, action.size_bytes, lifetime_ns, durable)
        offered = await self._group_of(source).execute(command)
        if offered is None:
            sent.lost = "source-down"
        else:
            sent.sent_at = offered.at
            sent.predicted_at = offered.predicted
            sent.predicted_path = tuple(map(self._name_of, offered.predicted_path))
        return packet

    async def _post(self, action: Post) -> str:
        source = action.source
        there = self._id[action.destination]
        letter = self._ids[source].next(self.now)
        posted = LetterOutcome(letter, source, action.destination, action.stream, self.now)
        self.recorder.letters[letter] = posted
        what = (action.stream, action.size_bytes, parse_duration(action.lifetime), action.urgent)
        if not await self._group_of(source).execute(SendLetter(letter, source, there, *what)):
            posted.state = "source-down"
        return letter

    async def _publish_file(self, action: Publish) -> str:
        is_taken = await self._group_of(action.source).execute(PublishFile(action))
        return action.name if is_taken else ""

    # --- faults ---------------------------------------------------------------------------------

    async def _set_partitions(self, partitions: SetPartitions) -> None:
        self._partitions = partitions
        await self._execute_all([(host, partitions) for host in self.groups])

    async def _partition(self, names: tuple[str, ...], *, apart: bool) -> None:
        others = tuple(group for group in self._partitions.isolated_groups if group != names)
        await self._set_partitions(
            replace(self._partitions, isolated_groups=(*others, names) if apart else others)
        )

    async def _outage(self, names: tuple[str, ...], *, out: bool) -> None:
        others = tuple(name for name in self._partitions.isolated_each if name not in names)
        await self._set_partitions(
            replace(self._partitions, isolated_each=others + names if out else others)
        )

    async def _cut(self, between: tuple[str, str], *, cut: bool) -> None:
        others = tuple(ends for ends in self._partitions.cuts if set(ends) != set(between))
        await self._set_partitions(
            replace(self._partitions, cuts=(*others, between) if cut else others)
        )

    async def _set_impairment(self, action: Disturb | Calm | None) -> None:
        await self._execute_all([(host, SetImpairment(action)) for host in self.groups])

    async def _each(self, action: Any, command: Callable[[str], Command[None]]) -> None:
        for name in as_names(action.nodes):
            await self._group_of(name).execute(command(name))

    async def _recover(self) -> None:
        """End all faults, and restart every daemon that was started before and is now down."""
        await self._set_partitions(SetPartitions())
        await self._set_impairment(None)
        for name in self._ever_started:
            for command in (SetPaused(name, False), self._note(SetClockSkew(name, 0, 0))):
                await self._group_of(name).execute(command)
        await self._restart(Restart(nodes=tuple(self._ever_started)))
        await self._operator.recover()

    # --- groups ---------------------------------------------------------------------------------

    def _group_of(self, name: str) -> DaemonGroup:
        return self.groups[self._number[name] % len(self.groups)]

    def _by_group(self, names: Iterable[str]) -> list[tuple[DaemonGroup, tuple[str, ...]]]:
        """Split daemon names by their group, keeping their order and omitting empty groups."""
        groups: dict[int, list[str]] = {}
        for name in names:
            groups.setdefault(self._number[name] % len(self.groups), []).append(name)
        return [(self.groups[at], tuple(groups[at])) for at in sorted(groups)]

    async def _execute_all[A](self, requests: list[tuple[DaemonGroup, Command[A]]]) -> list[A]:
        """Execute (group, command) pairs concurrently, and return the replies in the same order."""
        if len(requests) == 1:
            host, command = requests[0]
            return [await host.execute(command)]
        answers: dict[int, A] = {}

        async def execute(number: int, host: DaemonGroup, command: Command[A]) -> None:
            answers[number] = await host.execute(command)

        async with trio.open_nursery() as nursery:
            for number, (host, command) in enumerate(requests):
                nursery.start_soon(execute, number, host, command)
        return [answers[number] for number in range(len(requests))]

    async def _snapshots(self) -> list[NodeSnapshot]:
        seen = await self._execute_all([(host, GetSnapshots()) for host in self.groups])
        return [one for many in seen for one in many]

    async def _held(self) -> set[PacketId]:
        """Return the ids of the packets that any daemon has in custody or has yet to take."""
        held = await self._execute_all([(host, GetHeld()) for host in self.groups])
        return {packet for packets in held for packet in packets}

    async def _jobs(self) -> list[JobView | None]:
        """Return the state of each job, in submission order; None if its submitter is down."""
        views: list[JobView | None] = []
        for log in list(self.recorder.jobs.values()):
            name = self._name_of(log.node)
            found = await self._group_of(name).execute(GetJobs(((name, log.job),)))
            views += found
        return views

    def _name_of(self, node: NodeId) -> str:
        return self._by_id.get(node, node)


def _skewed(name: str, skew: Skew) -> SetClockSkew:
    return SetClockSkew(name, parse_offset(skew.by), round(skew.drift_ppm))
