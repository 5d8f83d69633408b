"""`World`: a whole simulated mesh of real nodes, under one contact plan, one clock and one seed.

    world = World(seed=1, start=0)
    world.add("a")
    world.add("b")
    world.start()
    world.connect("a", "b")
    world.run_for(10 * SECOND)
    packet = world.send("a", "b", b"hello")
    world.run_for(SECOND)
    assert world.recorder.sent[packet].arrived_at

`World` starts and kills nodes, and gives them what users would; `sim.engine.simulator` runs them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import ClassVar, Literal

import msgspec

from meshd.contacts.plan import ContactPlan
from meshd.core import (
    BlobStored,
    CloseLink,
    Event,
    JobSubmitted,
    LetterPosted,
    OpenLink,
    PayloadOffered,
    PlanLoaded,
    RosterLoaded,
    RunShard,
    SendFrame,
    ServiceWanted,
    StandingLinkRequested,
    Started,
    StatementAccepted,
    StopShard,
)
from meshd.core.roster import Roster, roster_of
from meshd.jobs.shard_runner import WorkPolicy
from meshd.jobs.states import JobView
from meshd.node import Node, NodeConfig
from protocols.cid import cid_of
from protocols.forward import PacketIds
from protocols.jobspec import JobSpec
from protocols.letter import INBOX
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant, JobId, PacketId
from sim.engine.event_queue import EventQueue
from sim.engine.host import Host, prelaunch_records
from sim.engine.identity import (
    CertificateAuthorities,
    SignatureScheme,
    authenticator_of,
    node_id,
    signer_of,
    verifier_of,
)
from sim.engine.links import LinkLayer
from sim.engine.medium import Medium
from sim.engine.modelled_shards import HostExecutor
from sim.engine.random_streams import random_bits, random_stream
from sim.engine.simulator import Simulator
from sim.faults.injector import FaultInjector
from sim.invariants.checker import InvariantChecker
from sim.invariants.packets import count_packets
from sim.outcomes.outcome import LetterOutcome, PacketOutcome
from sim.outcomes.recorder import (
    JobLog,
    OutcomeRecorder,
    job_view,
    packets_held_by,
    packets_held_on,
    predicted_arrival,
)
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job

PACKET_LIFETIME_NS = 60 * SECOND
APPLICATION_IDS = "a"
"""The letter in the ids of what applications send."""


@dataclass(frozen=True, slots=True)
class WorldOptions:
    """What a world is like beyond its plan."""

    loss: float = 0.0
    """Probability that a frame is lost on a link."""
    commit_ns: Duration = 0
    """How long a node's commit takes."""
    roster: Literal["neighbours", "all", "none"] = "neighbours"
    """Which nodes a node knows when it starts: those that live where its contacts lead, by name
    alone; or all of the mesh, by one signed roster that all nodes share, so that nothing of it is
    gossiped.
    """
    heartbeat_ns: Duration = 0
    """After how much silence nodes ask for a sign of life; 0: `sim.engine.links` computes what
    would have come of it.
    """
    keeps_released_blobs: bool = False
    """Whether a node's store keeps what is released."""
    signatures: SignatureScheme = "modelled"
    operators: int = 0
    """How many certify the nodes, in turn; none: an open mesh."""
    upsets_per_h: float = 0.0
    """Results that radiation changes in an hour of computing, in a quiet low orbit."""
    predict_arrivals: bool = True
    """Whether to ask the source's router, for every packet sent, when it will arrive."""
    check_invariants: bool = True
    trace_lines_max: int = 0
    drops_lost_frames: bool = False
    """Whether a lost frame leaves a gap; else its link sends it again, and later ones wait."""


class World(Simulator):
    """`add` and `start` nodes, then `run_for` a while.

    Everything follows from the seed, the plan and the calls made, whichever queue carries it (the
    calendar unless given); `trace.hash` proves it.
    """

    recorder: OutcomeRecorder
    checker: InvariantChecker | None
    node_type: ClassVar[type[Node]] = Node
    link_layer_type: ClassVar[type[LinkLayer]] = LinkLayer

    def __init__(
        self,
        seed: int,
        plan: ContactPlan | None = None,
        start: Instant | None = None,
        physics: WorldOptions | None = None,
        queue: EventQueue | None = None,
    ) -> None:
        assert start is not None or plan is not None, "a world without a plan needs a start"
        self.options = options = physics or WorldOptions()
        self._verifier = verifier_of(options.signatures)
        super().__init__(
            seed,
            plan,
            start=start if start is not None else (plan.start if plan else 0),
            recorder=OutcomeRecorder(self.name_of),
            checker=InvariantChecker(self._verifier) if options.check_invariants else None,
            queue=queue,
            commit_ns=options.commit_ns,
            trace_lines_max=options.trace_lines_max,
        )
        self._packet_ids: dict[str, PacketIds] = {}
        self._roster: Roster | None = None
        self.authorities = CertificateAuthorities(seed, options.signatures, options.operators)
        self.medium = Medium(seed, plan, options.loss, resends=not options.drops_lost_frames)
        self.links = self.link_layer_type(self, self.medium, options.heartbeat_ns)
        self.injector = FaultInjector(
            self, self.medium, self.links, self.recorder, self.authorities
        )
        self._executors: list[HostExecutor] = []
        self.handlers |= {
            SendFrame: self.links.send,
            OpenLink: self.links.open,
            CloseLink: self.links.close,
            RunShard: lambda host, shard: self._executors[host.index].run(shard),
            StopShard: lambda host, effect: self._executors[host.index].stop(effect.run),
        }

    def _new_node(self, host: Host) -> Node:
        rng = random_stream(self.seed, host.name, "node", host.incarnation)
        return self.node_type(host.config, rng, host.sign, self._verifier, host.authenticate)

    # --- nodes ----------------------------------------------------------------------------------

    def add(
        self, name: str, site: str = "", work: WorkPolicy | None = None, speed: float = 1.0
    ) -> Host:
        """A host for one node; it does nothing before `start`. `site` is its place in the plan."""
        index = len(self.hosts)
        me = node_id(self.seed, name)
        scheme = self.options.signatures
        config = NodeConfig(
            me,
            name,
            site,
            work or WorkPolicy(1),
            self.authorities.trust_policy(index, me, site),
            beat_ns=self.options.heartbeat_ns,
        )
        sign = signer_of(scheme, self.seed, name, me)
        host = Host(index, config, sign, authenticator_of(scheme, self.seed, name, me), speed)
        host.blobs.keeps_released = self.options.keeps_released_blobs
        self.add_host(host)
        self._executors.append(HostExecutor(self, host, self.options.upsets_per_h))
        self._packet_ids[name] = PacketIds(me, APPLICATION_IDS)
        if site and self.plan is not None:
            self.medium.set_site(index, self.plan.index_of(site))
        return host

    def add_sites(self, satellite: WorkPolicy, ground: WorkPolicy) -> None:
        """A host for every site of the plan, under the site's own name."""
        assert self.plan is not None
        for name, kind in zip(self.plan.names, self.plan.kinds, strict=True):
            self.add(name, name, satellite if kind == "satellite" else ground)

    def node(self, name: str) -> Node:
        """The node of that name, which must be up, to look into."""
        node = self.hosts[name].node
        assert node is not None, f"{name} is down"
        return node

    def start(self, *names: str) -> None:
        for name in names or tuple(self.hosts):
            self.schedule(self.now, self._start, (self.hosts[name],))

    def restart(self, name: str) -> None:
        """A fresh node on the same rows and blobs."""
        assert self.hosts[name].node is None, f"{name} is up"
        self.start(name)

    def _start(self, host: Host) -> None:
        assert host.node is None, f"{host.name} is up already"
        host.node = node = self._new_node(host)
        host.incarnation += 1
        if host.incarnation > 1:
            self.recorder.lives.append((self.now, "restart", host.name))
        rows = tuple(sorted(host.rows.items()))
        self.sometimes("a node started from the rows of a life before", bool(rows))
        for event in self._first_events(host, rows):
            if host.node is node:  # a failed commit may have ended it
                self.deliver(host, event)
                if isinstance(event, Started):
                    self.hold_until_first_commit(host)

    def _first_events(self, host: Host, rows: tuple[tuple[str, bytes], ...]) -> Iterator[Event]:
        yield Started(rows, host.blobs.cids(), (host.address,))
        if self.plan is None:
            return
        if self.options.roster == "all":
            yield RosterLoaded(self.roster)
        if self.options.roster == "neighbours" and host.config.site:
            for other in self._planned_neighbours(host, self.plan):
                yield StatementAccepted(other.id, other.presence, self.now)
        yield PlanLoaded(self.plan)

    @property
    def roster(self) -> Roster:
        """Presence and idle load, as signed by the hosts that exist when it is first read."""
        if self._roster is None:
            hosts = self.hosts.values()
            records = [record for host in hosts for record in prelaunch_records(host, self.now)]
            self._roster = roster_of(records, self._verifier)
        return self._roster

    def _planned_neighbours(self, host: Host, plan: ContactPlan) -> list[Host]:
        """The hosts at the sites to which this one's contacts lead."""
        contacts = plan.contacts_of(plan.index_of(host.config.site))
        sites = {plan.names[contact.peer] for contact in contacts}
        return [other for other in self.hosts.values() if other.config.site in sites]

    def kill(self, name: str, *, torn: bool = False) -> None:
        """End a node, with all that was not durable; its neighbours notice a light time later.

        `torn`: of the commits that were under way some, drawn, are on disk all the same.
        """
        host = self.hosts[name]
        if host.node is None:
            return
        self.recorder.lives.append((self.now, "kill", name))
        custody = packets_held_by(host.node)
        for event in host.backlog.waiting if host.backlog else ():
            if isinstance(event, PayloadOffered):
                self.recorder.died.add(event.packet)
        chance = random_bits(self.seed, "crash", name, host.incarnation) if torn else 0
        survived, lost = host.disk.crash(chance)
        self.recorder.on_node_killed(set(custody).difference(packets_held_on(host.rows)))
        self.sometimes("a crash lost rows that were not yet on disk", lost)
        self.sometimes("rows on their way to disk survived a crash", survived)
        self.links.host_died(host)
        host.crash()
        if self.checker:
            self.checker.on_killed(host)

    # --- links ----------------------------------------------------------------------------------

    def connect(self, a: str, b: str, delay_ns: Duration = 5 * MILLISECOND) -> None:
        """Lay a cable between two nodes, and have the first keep a standing link to the second."""
        near = self.hosts[a]
        far = self.hosts[b]
        self.medium.add_cable(near.index, far.index, delay_ns)
        self.inject(near, StandingLinkRequested(far.id, far.address))

    def partition(self, names: Iterable[str], *, one_way: bool = False) -> None:
        """Nothing passes between these nodes and the rest (from them alone if `one_way`), until
        `heal`. No node is notified.
        """
        ends = frozenset(self.hosts[name].index for name in names)
        self.medium.partitions.isolate_group(ends, one_way=one_way)
        self.links.reachability_changed()

    def cut_off(self, names: Iterable[str]) -> None:
        """Nothing passes to or from each of these nodes (and no others) from now on."""
        self.medium.partitions.isolate_each(frozenset(self.hosts[name].index for name in names))
        self.links.reachability_changed()

    def heal(self) -> None:
        """Every partition and cut ends, and no node is cut off any more."""
        self.medium.partitions.clear()

    # --- what users ask for ---------------------------------------------------------------------

    def next_packet_id(self, name: str) -> PacketId:
        """The next name for a payload that a node is given to send."""
        return self._packet_ids[name].next(self.now)

    def send(
        self,
        source: str,
        destination: str,
        payload: bytes = b"",
        port: str = "app",
        lifetime_ns: Duration = PACKET_LIFETIME_NS,
        durable: bool = False,
    ) -> PacketId:
        """Give a payload to a node to carry; `recorder.sent` has what became of it."""
        host = self.hosts[source]
        to = self.hosts[destination]
        packet = self.next_packet_id(source)
        offer = PayloadOffered(packet, to.id, port, payload, lifetime_ns, durable)
        sent = PacketOutcome(packet, source, destination, port, len(payload), self.now)
        self.recorder.sent[packet] = sent
        self.schedule(self.now, self._offer, (host, offer, sent))
        return packet

    def _offer(self, host: Host, offer: PayloadOffered, sent: PacketOutcome) -> None:
        if host.node is None:
            sent.lost = "source-down"
            return
        if self.options.predict_arrivals:
            expected = (host.id, offer.destination, offer.port, self.now)
            sent.predicted_at, path = predicted_arrival(host.node.router, *expected)
            sent.predicted_path = tuple(map(self.name_of, path))
        self._hand_to_node(host, offer)

    def _hand_to_node(self, host: Host, offer: PayloadOffered) -> None:
        self.deliver(host, offer)

    def ping(self, source: str, destination: str, payload: bytes = b"ping") -> PacketId:
        """A packet that comes back; it counts as arrived when it has."""
        return self.send(source, destination, payload, "ping")

    def submit(self, name: str, spec: JobSpec, blobs: Iterable[bytes] = ()) -> JobId:
        """Give a job to a node, its files first, as the daemon's API does."""
        host = self.hosts[name]
        for data in blobs:
            self.inject(host, BlobStored(host.blobs.put(data), len(data)))
        job = JobId(f"job-{len(self.recorder.jobs) + 1}")
        self.recorder.jobs[job] = JobLog(job, host.id, self.now, len(spec.shards), spec.name)
        self.inject(host, JobSubmitted(job, msgspec.msgpack.encode(spec)))
        return job

    def serve(self, name: str, service: str, turn: JobSpec, program: bytes, *rhythm: int) -> None:
        """Have a node keep a service, its program first; `rhythm`: ns from turn to turn, turns."""
        host = self.hosts[name]
        self.inject(host, BlobStored(host.blobs.put(program), len(program)))
        self.inject(host, ServiceWanted(service, msgspec.msgpack.encode(turn), *rhythm))

    def job(self, job: JobId) -> JobView | None:
        """The job as its leader sees it now, or else as one of its guardians does."""
        return job_view(self.hosts.values(), job)

    def at(self, instant: Instant, action: Callable[[], None]) -> None:
        """Call a function at an instant."""
        self.schedule(instant, action, ())

    # --- checks ---------------------------------------------------------------------------------

    def settle(self) -> None:
        """Bring all nodes up to date, before a fault or a look into them. Here they always are."""

    def check_liveness(self) -> None:
        """Raises Violation unless the mesh has recovered: for a time after the last fault."""
        if self.checker:
            self.checker.check_liveness(self, self.recorder)

    def count_packets(self) -> dict[str, int]:
        """Packets sent, delivered, lost and held. Raises Violation when one has vanished."""
        return count_packets(self.recorder, self.hosts.values())


def post_letter(
    world: World,
    source: str,
    destination: str,
    body: bytes = b"",
    stream: str = "",
    lifetime_ns: Duration = HOUR,
) -> PacketId:
    """Give a node a letter; `world.recorder.letters` has what became of it."""
    host = world.hosts[source]
    to = world.hosts[destination]
    letter = world.next_packet_id(source)
    world.recorder.letters[letter] = LetterOutcome(letter, source, destination, stream, world.now)
    world.inject(host, LetterPosted(letter, to.id, INBOX, body, lifetime_ns, stream))
    return letter


def submit_job(world: World, asked: Submit, guardians: int = 0) -> JobId:
    """Give a node a job of modelled shards; `world.recorder.jobs` has what became of it."""
    inputs, model = job_files(world.seed, asked, len(world.recorder.jobs))
    sink = world.host(asked.sink).id
    spec = modelled_job(asked, sink, [cid_of(data) for data in inputs], cid_of(model))
    spec = msgspec.structs.replace(spec, guardians=guardians)
    return world.submit(asked.source, spec, [*inputs, model])
