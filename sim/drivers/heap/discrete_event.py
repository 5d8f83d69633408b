"""The `heap` driver, a deterministic discrete-event simulation of a scenario.

It runs the real node logic without daemons. Time, links, disks and shards are all modelled.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Coroutine
from copy import copy
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, get_args

import msgspec

from meshd.host.workers.sandbox.shares import DEFAULT_SANDBOX, SandboxSettings
from meshd.network.forwarding.failure_detector import HEARTBEAT_NS
from meshd.node.node import work_at
from meshd.orbits.sky import parse_duration
from protocols.errors import InputError
from protocols.types import Instant, JobId
from sim.drivers.heap.file_client import FileClient
from sim.drivers.heap.history_clients import HistoryClients
from sim.drivers.heap.job_client import JobClient
from sim.drivers.heap.key_operator import KeyOperator
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.drivers.heap.packet_worlds import (
    PacketWorld,
    PathWorld,
    PlannedCensus,
    PlannedWorld,
    packet_of,
)
from sim.drivers.heap.resident_client import ResidentClient
from sim.drivers.heap.service_callers import ServiceCallers
from sim.drivers.heap.service_client import ServiceClient
from sim.drivers.heap.sky_operator import SkyOperator
from sim.drivers.mesh import Mesh
from sim.engine.blob_flows import BlobFlows
from sim.engine.planned_links import is_predictable
from sim.engine.simulator import rare_collections
from sim.engine.trace import TraceSink
from sim.history.log import HistoryLog
from sim.history.operations import DISK_LOSSES
from sim.invariants.overtime import await_work
from sim.invariants.packets import packets_so_far
from sim.lazy_world import LazyWorld
from sim.outcomes.lazy_census import LazyCensus
from sim.outcomes.node_census import NodeCensus
from sim.outcomes.outcome import (
    FLOW_BYTES_COUNTER,
    WHOLE_PEAK_COUNTER,
    JobOutcome,
    Outcome,
    PacketOutcome,
)
from sim.outcomes.power import gpu_counters, power_counters
from sim.outcomes.recorder import job_outcome
from sim.outcomes.samples import SampleLog
from sim.outcomes.traffic import TrafficSampler, link_totals
from sim.scenario.actions import (
    Action,
    ApplicationAction,
    CrashAction,
    Destroy,
    FaultAction,
    Heal,
    Kill,
    LifecycleAction,
    NodeSelector,
    Outage,
    Partition,
    Pause,
    Ping,
    Post,
    Publish,
    PublishSky,
    Recover,
    ResidentAction,
    Restart,
    Restore,
    Send,
    ServeModel,
    Settled,
    Standing,
    Start,
    StartResidentAction,
    Wipe,
)
from sim.scenario.actions.faults import HealPartition
from sim.scenario.craft import craft_of
from sim.scenario.dishes import dishes_of
from sim.scenario.errors import ScenarioError
from sim.scenario.hardware import Storage, computers_of, default_computer
from sim.scenario.lattice_plan import ALL_WHOLE
from sim.scenario.modes import TRAFFIC, can_fail
from sim.scenario.node_selection import as_names, select_nodes
from sim.scenario.schedule import schedule_of
from sim.scenario.schema import WHOLE_MODES, Mode, Scenario
from sim.scenario.script_actions import has_modelled_commands
from sim.scenario.topology import PLAN_MARGIN_NS, Topology, roster_of, with_truth
from sim.scenario.workload import busiest_holder
from sim.world import World, post_letter
from sim.world_options import WorldOptions

if TYPE_CHECKING:
    from sim.drivers.heap.application_users import ApplicationUsers
    from sim.drivers.programs.application_world import WorldApplications


class NodeMesh:
    """The `Mesh` of the `heap` driver, backed by a `World`. Its async methods never suspend."""

    driver = "heap"

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        seed: int,
        mode: Mode = "full",
        *,
        allow_commands: bool = False,
        sandbox: SandboxSettings = DEFAULT_SANDBOX,
    ) -> None:
        self.seed = seed
        self.start = scenario.start
        self.names = setting.names
        self.mode = mode
        self.world = world = build_world(
            scenario, setting, seed, mode, allow_commands=allow_commands, sandbox=sandbox
        )
        self.recorder = world.recorder
        self.sky_operator = _sky_operator_of(world, scenario, setting)
        """The publisher of versions of the sky, or None if the scenario has none."""
        has_history = scenario.liveness is not None and mode in WHOLE_MODES
        self.history = HistoryLog(lambda: world.now, is_enabled=has_history)
        """The requests of clients and their answers, if the scenario has a `liveness` table."""
        self._clients = HistoryClients.attached_to(world, self.history) if has_history else None
        self._faults: list[tuple[Instant, Action]] = []
        """The faults that have been injected, each with its time."""
        self.users: ApplicationUsers | None = None
        """The programs that use streams and served models, or None before the first of them."""
        self._setting = setting
        self._census = _census_of(world, setting, mode)
        self._log = SampleLog(scenario.start)
        self.service_callers = ServiceCallers(world, self.history)
        self._services = ServiceClient(world, self.service_callers)
        self._traffic = _traffic_of(world, scenario)
        self._out: set[str] = set()
        self._restarted_at: Instant | None = None
        self.job_client = JobClient(world)
        self.file_client = FileClient(world)
        self._operator = MeshOperator(world)
        self._end = scenario.end
        self._overtime = scenario.liveness.overtime if scenario.liveness else None
        self._table = self._action_table()

    def _action_table(self) -> dict[type, Callable[[Any], str | None]]:
        """Return the function that performs each kind of action."""
        return {
            Send: self._send,
            Ping: self._send,
            Post: self._post,
            **self.job_client.table,
            **self._operator.table,
            **KeyOperator(self.world).table,
            **self._services.table,
            Publish: self.file_client.perform,
            Standing: self.file_client.perform,
            **dict.fromkeys(get_args(ResidentAction), ResidentClient(self.world).perform),
            **({PublishSky: self._publish_sky} if self.sky_operator else {}),
            Start: lambda action: self.world.start(*as_names(action.nodes)),
            Kill: self._kill,
            Restart: lambda action: self._each(action.nodes, self._restart),
            Destroy: lambda action: self._each(action.nodes, self.world.destroy),
            Wipe: lambda action: self._each(action.nodes, self.world.wipe),
            Partition: self._partition,
            Heal: self._heal,
            HealPartition: self._heal_partition,
            Outage: self._outage,
            Restore: lambda action: self._cut_off(self._out - set(as_names(action.nodes))),
            **self.world.injector.table,
            Recover: self._recover,
            Settled: self._check_liveness,
            **dict.fromkeys(get_args(ApplicationAction), self._start_applications),
        }

    @property
    def now(self) -> Instant:
        return self.world.now

    async def run_until(self, at: Instant) -> None:
        self.world.run_until(at)

    async def run_until_arrival(self, at: Instant) -> None:
        self.world.run_while(lambda: not self.recorder.ends_wait, at)

    def is_up(self, name: str) -> bool:
        world = self.world
        if isinstance(world, LazyWorld):
            return bool(world.fleet.alive[world.lattice.index_of(name)])
        return name in world.hosts and world.hosts[name].node is not None

    def check_possible(self, action: Action) -> None:
        """Raise `InputError` "unsupported-action" if the world was built without what it needs."""
        word = type(action).__struct_config__.tag
        if (isinstance(action, ResidentAction) or _is_server(action)) and self._setting.is_lazy:
            reason = f"without {ALL_WHOLE}"
        elif not self._is_prepared_for(action):
            needed = "model-server" if _is_server(action) else word
            reason = (
                f'unless the script spells the word out, as in do("{word}", **keys), '
                f'or the mesh is made with Simulation(..., actions=["{needed}"])'
            )
        elif isinstance(action, ServeModel) and self.sky_operator:
            reason = "in a run with `publish-sky`: simulated models are placed under one sky"
        elif self.mode not in WHOLE_MODES and isinstance(action, ApplicationAction):
            reason = f'in mode {self.mode}: set mode = "full"'
        else:
            return
        raise InputError("unsupported-action", f"the heap driver cannot {word!r} {reason}")

    def _is_prepared_for(self, action: Action) -> bool:
        if isinstance(action, StartResidentAction) or _is_server(action):
            return any("command" in host.config.work.kinds for host in self.world.hosts_by_index)
        return self.sky_operator is not None or not isinstance(action, PublishSky)

    async def act(self, action: Action) -> str:
        perform = self._table.get(type(action))
        if perform is None:
            word = type(action).__struct_config__.tag
            raise InputError("unsupported-action", f"the heap driver cannot {word!r}")
        if not isinstance(action, TRAFFIC):
            self.world.settle()
        if self._log.awaits_convergence and isinstance(action, LifecycleAction):
            self._log.observe(self._census.take(self.now), self.now)
        if self._clients:
            if action.__struct_config__.tag in DISK_LOSSES:
                self.service_callers.read_all()
            self._clients.before_action(action)
        if isinstance(action, FaultAction):
            self._faults.append((self.now, action))
        if isinstance(action, CrashAction):
            self.world.kept_down.update(as_names(action.nodes))
        elif isinstance(action, Pause) and self._restarted_at == self.now:
            self.world.run_until(self.now)  # A node has to start before it can be paused.
        return perform(action) or ""

    def use_flows(self) -> BlobFlows:
        """Change from mode `full` to `flows` for the rest of the run, and return the flows."""
        world = self.world
        if world.flows is None:
            self.mode = "flows"
            world.flows = BlobFlows(world, world.medium, world.memory_meter)
            for host in world.hosts_by_index:
                if host.node:
                    world.flows.attach(host, host.node)
        return world.flows

    async def sample(self) -> None:
        self.sample_now()

    def sample_now(self) -> None:
        """Do what `sample` does, for a caller that is not a coroutine."""
        self.world.settle()
        self._log.add(self._census.take(self.now), self.now)
        self._log.samples += self._traffic.sample(self.now)

    async def busiest_holder(self) -> str:
        views = map(self.world.job, self.world.recorder.jobs)
        return busiest_holder((view for view in views if view is not None), self.world.name_of)

    async def job(self, key: JobId) -> JobOutcome:
        log = replace(self.recorder.job_log(key), job=key)
        return job_outcome(log, self.world.job(key), self.world.name_of)

    async def finish(self) -> None:
        world = self.world
        if world.unoffered:
            world.run_until(world.now)
        world.settle()
        world.count_packets()
        if world.checker:
            world.checker.audit(world)

    async def outcome(self) -> Outcome:
        world = self.world
        recorder = self.world.recorder
        packets = packets_so_far(recorder, world.packets_held())
        recorder.add_open_waits(packets, world.hosts_by_index, world.now)
        runs = world.shard_runs
        outcome = Outcome(
            driver=self.driver,
            seed=self.seed,
            start=self.start,
            finish=world.now,
            nodes=self.names,
            packets=packets,
            lost_at=dict(recorder.lost_at),
            letters=tuple(map(copy, recorder.letters.values())),
            jobs=tuple([await self.job(key) for key in recorder.jobs]),
            client_jobs=tuple([await self.job(key) for key in list(recorder.client_jobs)]),
            samples=(
                *self._log.samples,
                *link_totals(world.links.all_links, self._name, world.now),
            ),
            counters={
                "events": world.events,
                "trace_items": world.trace.count,
                "packets_repeated": recorder.repeated,
                "packets_looped": len(recorder.looped),
                **world.links.tally.counters(),
                **self._power_counters(),
                **({"shards_rerun": runs.total() - len(runs)} if runs or recorder.jobs else {}),
                **self._services.counters(),
                **({FLOW_BYTES_COUNTER: world.flows.moved_bytes} if world.flows else {}),
                **{f"note.{code}": count for code, count in sorted(recorder.notes.items())},
            },
            broken=recorder.failures,
            trace_hash=world.trace.hash if self.mode in WHOLE_MODES else _hash_of(packets),
            mode=self.mode,
            runs=tuple(recorder.runs),
            history=tuple(self.history.entries),
            warnings=tuple(world.memory_meter.warnings()),
        )
        outcome = self.users.added_to(outcome) if self.users else outcome
        if not isinstance(world, LazyWorld):
            return outcome
        whole = world.whole_names
        return msgspec.structs.replace(
            outcome,
            nodes=whole,
            dormant=world.lattice.n_sites - len(whole),
            counters={**outcome.counters, WHOLE_PEAK_COUNTER: world.whole_peak},
        )

    def close(self) -> None:
        """Stop the applications and remove their files, in the thread that has started them."""
        if self.users:
            self.users.applications.close()

    # --- actions --------------------------------------------------------------------------------

    def _start_applications(self, action: ApplicationAction) -> None:
        """Add applications to the world, and perform the first action that needs them."""
        self.add_applications()
        self._table[type(action)](action)

    def add_applications(self) -> WorldApplications:
        """Return the world's applications, which the first call adds.

        Only a run that needs them imports the daemon's code, which takes a second.
        """
        from sim.drivers.heap.application_users import ApplicationUsers

        if self.users is None:
            self.users = ApplicationUsers(self.world, self._setting, self.history)
            self.world.applications = self.users.applications
            self._table |= self.users.table
        return self.users.applications

    def _send(self, action: Send | Ping) -> str:
        port, payload, lifetime_ns, durable = packet_of(action)
        ends = action.source, action.destination
        return self.world.send(*ends, payload, port, lifetime_ns, durable)

    def _post(self, action: Post) -> str:
        body = bytes(action.size_bytes)
        lifetime = parse_duration(action.lifetime)
        ends = action.source, action.destination
        return post_letter(self.world, *ends, body, action.stream, lifetime, action.urgent)

    def _publish_sky(self, action: PublishSky) -> None:
        world = self.world
        assert self.sky_operator is not None
        plan = world.plan
        self.sky_operator.publish(action)
        if world.plan is not plan:
            self.names = self.sky_operator.setting.names
            self._census = _census_of(world, self.sky_operator.setting, self.mode)
            world.changed_hosts.update(range(len(world.hosts)))

    def _power_counters(self) -> dict[str, float]:
        running = (host.node for host in self.world.hosts_by_index if host.node)
        gpus = [host.gpus for host in self.world.hosts_by_index if host.gpus]
        totals = self.world.power.totals(running, self.now)
        return power_counters(totals) | gpu_counters(gpus, self.now - self.start)

    def _each(self, nodes: NodeSelector, do: Callable[[str], None]) -> None:
        for name in as_names(nodes):
            do(name)

    def _kill(self, action: Kill) -> None:
        for name in as_names(action.nodes):
            self.world.kill(name, torn=action.torn)

    def _restart(self, name: str) -> None:
        host = self.world.hosts[name]
        if host.node is None and not host.is_dormant:
            self.world.restart(name)
            self._restarted_at = self.now

    def _partition(self, action: Partition) -> None:
        self.world.partition(as_names(action.nodes), one_way=action.one_way)

    def _heal(self, action: Heal) -> None:
        self._out.clear()
        self.world.heal()

    def _heal_partition(self, action: HealPartition) -> None:
        ends = frozenset(self.world.hosts[name].index for name in action.nodes)
        self.world.medium.partitions.rejoin_group(ends, one_way=action.one_way)

    def _recover(self, action: Recover) -> None:
        self._out.clear()
        self.world.recover()
        self._operator.recover()
        if self.sky_operator:
            self.sky_operator.recover()

    def _check_liveness(self, action: Settled) -> None:
        if self._overtime and self.world.checker and self.now == self._end:
            limit_ns = parse_duration(self._overtime)
            await_work(self.world, self.recorder, self.world.checker.reached, limit_ns)
        if self.users:
            self.users.final_reads()
        if self._clients:
            self.service_callers.read_all(final=True)
            self._clients.check_promises()
        self.world.check_liveness()
        if self.users and self.world.checker:
            self.users.check_liveness(self._faults)

    def _outage(self, action: Outage) -> None:
        self._cut_off(self._out | set(as_names(action.nodes)))

    def _cut_off(self, names: set[str]) -> None:
        self._out = names
        self.world.cut_off(sorted(names))

    def _name(self, index: int) -> str:
        return self.world.hosts_by_index[index].name


def _sky_operator_of(world: World, scenario: Scenario, setting: Topology) -> SkyOperator | None:
    if setting.true_sky is None:
        return None
    operator = SkyOperator(world, scenario, setting, partial(_add_hosts, world, scenario))
    operator.attach()
    return operator


def _census_of(world: World, setting: Topology, mode: Mode) -> PlannedCensus | NodeCensus:
    if isinstance(world, PlannedWorld):
        return PlannedCensus(world)
    if isinstance(world, LazyWorld):
        return LazyCensus(world, world.fleet)
    return NodeCensus(world, setting.cabled, has_work=mode in WHOLE_MODES)


def _traffic_of(world: World, scenario: Scenario) -> TrafficSampler:
    return TrafficSampler(
        world.links.all_links,
        world.hosts_by_index,
        world.medium.changed_links,
        scenario.start,
        parse_duration(scenario.sample_every),
    )


def _hash_of(packets: tuple[PacketOutcome, ...]) -> str:
    return hashlib.blake2b(msgspec.msgpack.encode(packets), digest_size=16).hexdigest()


def run_mesh[T](
    scenario: Scenario,
    setting: Topology,
    seed: int,
    body: Callable[[Mesh], Coroutine[Any, Any, T]],
    keep: TraceSink | None = None,
    mode: Mode = "full",
) -> T:
    """Run the coroutine function `body` on a new mesh under the `heap` driver; return its result.

    The mesh never suspends, so no event loop is needed. If `keep` is given, it receives the bytes
    of the trace.

    Raises:
        ScenarioError: If `body` suspends by awaiting something other than the mesh.
    """
    with rare_collections():
        mesh = NodeMesh(scenario, setting, seed, mode)
        mesh.world.trace.sink = keep
        coroutine = body(mesh)
        try:
            coroutine.send(None)
            while True:
                only = "under the heap driver a script may only await calls on its mesh"
                coroutine.throw(ScenarioError(only))
        except StopIteration as done:
            result: T = done.value
            return result
        finally:
            mesh.close()


def build_world(
    scenario: Scenario,
    setting: Topology,
    seed: int,
    mode: Mode = "full",
    *,
    allow_commands: bool = False,
    sandbox: SandboxSettings = DEFAULT_SANDBOX,
) -> World:
    """Build the `World` of a scenario, and start all nodes except those listed as `asleep`."""
    node = scenario.node
    setting = with_truth(setting, scenario, seed)
    options = replace(
        _options_of(scenario, setting, mode), allow_commands=allow_commands, sandbox=sandbox
    )
    known = setting.selectable
    asleep = set(select_nodes(known, node.asleep, "node.asleep")) if node.asleep else set()
    if setting.is_lazy:
        _check_lazy(scenario)
        flying = default_computer(node, "satellite").work_policy(craft_of(scenario, setting.folder))
        grounded = default_computer(node, "ground").work_policy()
        span = scenario.start, scenario.end + PLAN_MARGIN_NS
        lazy = LazyWorld(seed, span, options, (flying, grounded), node.speed)
        lazy.kill_sites(sorted(map(lazy.lattice.index_of, asleep)))
        return lazy
    world = _world_type(scenario, setting, mode)(seed, setting.plan, scenario.start, options)
    _add_hosts(world, scenario, setting)
    world.start(*(name for name in setting.names if name not in asleep))
    if world.checker:
        for name in sorted(asleep):  # To other nodes, these are as dead as crashed ones.
            world.checker.on_killed(world.hosts[name])
    for a, b, light in setting.cables:
        world.connect(a, b, light, setting.cable_rates_bps[a, b])
    if isinstance(world, PlannedWorld):
        steps = ((step.at, step.action) for step in schedule_of(scenario, setting, seed))
        world.foresee([(at, each) for at, each in steps if isinstance(each, TRAFFIC)], scenario.end)
    return world


def _options_of(scenario: Scenario, setting: Topology, mode: Mode) -> WorldOptions:
    node = scenario.node
    return WorldOptions(
        loss=scenario.link.loss,
        commit_ns=parse_duration(node.commit),
        roster=roster_of(scenario, len(setting.names)),
        heartbeat_ns=HEARTBEAT_NS if node.beats == "frames" else 0,
        keeps_released_blobs=node.blobs == "cached",
        signatures=node.crypto,
        operators=node.operators,
        upsets_per_h=node.upsets_per_h,
        check_invariants=scenario.invariants and mode in WHOLE_MODES,
        drops_lost_frames=scenario.link.lost_frames == "dropped",
        dishes=dishes_of(scenario, setting),
        lattice=setting.lattice,
        placement=setting.placement,
        parameters=scenario.parameters or {},
        has_flows=mode == "flows",
        truth=setting.truth,
        clock_errors_ns=setting.clock_errors_ns,
        certificate_lifetime_ns=node.certificate_lifetime_ns,
        transfer_memory_mb=node.transfer_memory_mb or None,
        throughput_bps=node.throughput_bps or None,
        planned_links=setting.planned_links,
    )


def _is_server(action: Action) -> bool:
    return isinstance(action, ServeModel) and bool(action.server)


def _check_lazy(scenario: Scenario) -> None:
    """Refuse what a lattice cannot have if its nodes are created only when they are reached."""
    if StartResidentAction in map(type, scenario.timeline):
        raise ScenarioError(f"modelled resident programs need {ALL_WHOLE}", "node.whole")
    if any(map(_is_server, scenario.timeline)):
        raise ScenarioError(f"modelled servers need {ALL_WHOLE}", "node.whole")
    if scenario.hardware:
        raise ScenarioError(f"unequal nodes need {ALL_WHOLE}", "hardware[0]")
    if Storage().with_keys_of(scenario.node) != Storage():
        raise ScenarioError(f"limits on storage need {ALL_WHOLE}", "node.whole")


def _add_hosts(world: World, scenario: Scenario, setting: Topology) -> None:
    """Add a host for each node of a topology that the world does not have yet."""
    craft = craft_of(scenario, setting.folder)
    computers = computers_of(scenario, setting)
    links_of = setting.planned_links
    has_commands = has_modelled_commands(scenario, setting.folder)
    for name, kind in zip(setting.names, setting.kinds, strict=True):
        computer = computers[name]
        work = computer.work_policy(craft if kind == "satellite" else None)
        if has_commands:  # The commands of clients still need `allow_commands`.
            work = replace(work, kinds=(*work.kinds, "command"))
        if setting.lattice is not None:
            work = work_at(setting.lattice, name, work)
        if name not in world.hosts:
            site = name if setting.is_site(name) else ""
            host = world.add(name, site, work, computer.speed)
            budget_mb = computer.budget_mb(links_of(site))
            host.config = replace(host.config, labels=computer.labels, transfer_memory_mb=budget_mb)
            world.set_storage(name, *computer.storage)


def _world_type(scenario: Scenario, setting: Topology, mode: Mode) -> type[World]:
    """Return the fastest `World` class that can simulate the scenario in this mode."""
    if mode != "paths":
        return World if mode in WHOLE_MODES else PacketWorld
    plan = setting.plan
    has_roster = roster_of(scenario, len(setting.names)) == "all"
    if plan is None or not has_roster or can_fail(scenario):
        return PathWorld
    sites = {plan.index_of(name) for name in setting.names}
    is_planned = is_predictable(plan, sites, (scenario.start, scenario.end))
    return PlannedWorld if is_planned else PathWorld
