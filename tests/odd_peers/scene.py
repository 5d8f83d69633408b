"""Five nodes in memory at work, and altered messages that reach them in the middle of it.

A first run notes a real message of each type. A trial repeats the run up to that instant, delivers
alterations of it, signed as their sender would, and goes on: the sender is lost, all restart.
"""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, get_args

import msgspec
from msgspec import inspect as types
from msgspec.msgpack import encode

import protocols
from meshd.core import FrameReceived, SendFrame
from meshd.node.stored_rows import check_rows
from meshd.orbits.sky.element_schedule import TICK_NS, orbit_of
from meshd.orbits.sky.elements import Elements
from meshd.scheduler.jobs.replicated_rows import JobEnd
from meshd.scheduler.jobs.states import JobRow, JobStatus, Phase, ShardRow
from protocols import receipt, record
from protocols.blob import BlobMessage
from protocols.bounds import ROW_BYTES_MAX
from protocols.certificate import TokenRevocation
from protocols.cid import cid_of
from protocols.cipher import encrypt_packet
from protocols.errors import MALFORMED, ProtocolError
from protocols.forward import Hop, Packet, Parcel, Undelivered, authentic
from protocols.frame import encode_frame
from protocols.gossip import Records
from protocols.guard import AppendRows, GuardMessage, Row
from protocols.job import Finished, JobMessage
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.letter import LetterMessage
from protocols.receipt import SignedReceipt, WorkReceipt
from protocols.record import Body, Orbit, Record, Statement
from protocols.recovery import RECOVERY_PORT, RecoveryMessage
from protocols.sky import SKY_TTL_NS, ListedVersion, SkyManifest
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Instant, JobId, PacketId
from sim.engine.host import Host
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.invariants.encryption import plain_text_of
from sim.scenario.actions import Submit
from sim.world import World, post_letter, submit_job
from sim.world_options import WorldOptions
from tests.odd_peers.alterations import Alterations, plain
from tests.sim.sample_worlds import IDLE, WORKER, iridium_plan

STRANGER = "e"
"""It runs no shards and guards no job."""

PORTS = {
    **dict.fromkeys(get_args(JobMessage), "job"),
    **dict.fromkeys(get_args(GuardMessage), "guard"),
    **dict.fromkeys(get_args(BlobMessage), "blob"),
    **dict.fromkeys(get_args(LetterMessage), "letter"),
    **dict.fromkeys(get_args(RecoveryMessage), RECOVERY_PORT),
    Undelivered: "report",
    Parcel: "parcel",
}
ROWS = {JobRow: "job/0", ShardRow: "shard/1", JobEnd: "end"}
TYPES = (*get_args(protocols.LinkMessage), *PORTS, *get_args(Body), *ROWS, WorkReceipt)

SPEC = JobSpec(
    "guarded",
    "onnx",
    (ShardSpec(), ShardSpec(), ShardSpec(takes=(0,))),
    placement=PlacementSpec(spread="operators"),
    deadline_s=30.0,
)

_numbers = itertools.count(1)


@dataclass(frozen=True)
class Sample:
    """A message between two nodes; a statement stands for its body."""

    kind: type
    message: Any
    at: Instant
    source: str = "a"
    destination: str = "b"


def busy_world(seed: int) -> World:
    """All are linked. From its second second on they run jobs and send letters."""
    world = World(seed, iridium_plan(), physics=WorldOptions(check_invariants=False))
    for name, site in zip("abcde", iridium_plan().names, strict=False):
        world.add(name, site, IDLE if name == STRANGER else WORKER)
    world.start()
    for one, other in itertools.combinations("abcde", 2):
        world.connect(one, other)

    def work() -> None:
        job = {"source": "a", "sink": "d", "estimate_s": 3.0, "deadline_s": 40.0}
        submit_job(world, Submit(shards=2, stages=2, checkpoint_s=1.0, **job))
        submit_job(world, Submit(shards=1, verify="dup", **job))
        post_letter(world, "a", "b", b"hello", "stream")

    world.at(world.now + 2 * SECOND, work)
    return world


def alterations_in(world: World) -> Alterations:
    return alterations_among(tuple(world.host(name).id for name in "bac"))


def alterations_among(nodes: tuple[str, ...]) -> Alterations:
    return Alterations({64: (*nodes, "ok"), 40: ("job-1", "job-9"), 59: (cid_of(b"\0"),)})


@cache
def samples(seed: int) -> dict[type, Sample]:
    """One of each type: drawn from a real run, or made up where that has none."""
    world, seen = busy_world(seed), {}
    at, handle = world.now + 3 * SECOND, world.handle_event

    def listen(host: Host, event: Any) -> None:
        links = {n.link: n.node for n in world.node(host.name).neighbours.view() if n.ready}
        if isinstance(event, FrameReceived) and event.link in links:
            ends = world.name_of(links[event.link]), host.name
            for kind, message in _contents(event.frame, host):
                seen.setdefault(kind, []).append(Sample(kind, message, world.now, *ends))
        handle(host, event)

    world.run_for(SECOND)
    world.handle_event = listen
    world.run_for(12 * SECOND)
    made = {kind: Sample(kind, _made_up(kind, world, at), at) for kind in TYPES}
    return made | {kind: found[seed * 7 % len(found)] for kind, found in seen.items()}


def _contents(frame: bytes, host: Host) -> Iterator[tuple[type, Any]]:
    message = protocols.LINK.decode(frame)
    yield type(message), message
    if isinstance(message, Packet) and message.destination == host.id and len(message.hops) == 1:
        payload = getattr(protocols, message.port.upper()).decode(plain_text_of(message, host))
        yield type(payload), payload
        if isinstance(payload, Finished) and payload.receipt:
            yield WorkReceipt, receipt.read_receipt(payload.receipt)


def _made_up(kind: type, world: World, at: Instant) -> Any:
    a = world.host("a")
    elements = Elements(a.config.site, 7, at, 53.0, 0.0, 1e-4, 0.0, 0.0, 15.2)
    message = {
        JobRow: JobRow(SPEC, at, home=a.id),
        ShardRow: ShardRow(Phase.DELIVERED, 1, a.id, cid_of(b"")),
        JobEnd: JobEnd(JobStatus.COMPLETED, "", at),
        record.Presence: a.presence,
        record.Beacon: WORKER.idle,
        record.LinkState: record.LinkState(
            (record.StandingLink(tag_of(world.host("b").id), 1),), ()
        ),
        TokenRevocation: TokenRevocation("0" * 16, at + HOUR),
        Orbit: orbit_of(elements, at - at % TICK_NS + TICK_NS, None),
        SkyManifest: SkyManifest((ListedVersion(1, at - at % TICK_NS, at, cid_of(b"sky"), 3),)),
    }.get(kind) or msgspec.convert(alterations_in(world).example(types.type_info(kind)), kind)
    ttl_ns = SKY_TTL_NS if kind is SkyManifest else HOUR
    return Statement(a.id, 1, at, ttl_ns, message) if kind in record.KINDS else message


def altered(sample: Sample, seed: int) -> tuple[dict[bytes, str], dict[bytes, str]]:
    """The alterations that its decoder takes, and those that it refuses, with what each is."""
    kind = type(sample.message)
    taken, refused = {}, {}
    for what, value in alterations_in(busy_world(seed)).of(
        plain(sample.message), types.type_info(kind)
    ):
        data = encode(value)
        try:
            msgspec.msgpack.decode(data, type=kind)
            taken[data] = sample.kind.__name__ + what
        except MALFORMED:
            refused[data] = sample.kind.__name__ + what
    return taken, refused


def frame_with(sample: Sample, data: bytes, source: Host, to: Host, now: Instant) -> bytes:
    """The frame in which a node would send these bytes."""
    number, kind = next(_numbers), sample.kind
    if kind in record.KINDS:
        data = _numbered(data, number)
        return encode(Records((Record(data, source.sign(record.DOMAIN + data)),)))
    if kind in ROWS:  # as the only member of its group, the receiver soon leads the job
        rows = {
            "job/0": encode(JobRow(SPEC, now, home=source.id)),
            ROWS[kind]: data[:ROW_BYTES_MAX],
        }
        state = (
            1,
            1,
            0,
            0,
            0,
            1,
            (to.id,),
            (),
            now + MINUTE,
            tuple(itertools.starmap(Row, rows.items())),
        )
        # A member whose incarnation is not quoted keeps a provisional copy, and waits.
        admits = to.node and to.node.scheduler.replicator.memory.incarnation
        append = AppendRows(JobId(f"odd-{number}"), *state, absent=(to.id,), admits=admits)
        kind, data = AppendRows, encode(append)
    if kind is WorkReceipt:
        real, signed = sample.message, SignedReceipt(data, source.sign(receipt.DOMAIN + data))
        result = ("ok", "", real.output, real.output_bytes, real.wall_ns, signed)
        kind, data = Finished, encode(Finished(real.job, real.shard, real.epoch, *result))
    if kind in PORTS:
        way = (now, now + MINUTE, 64, (Hop(source.id, now),))
        data = encode(Packet(PacketId(f"odd-{number}"), source.id, to.id, PORTS[kind], data, *way))
    try:
        message = protocols.LINK.decode(data)
    except ProtocolError:
        return data
    if not isinstance(message, Packet):
        return data
    if kind is Packet and message.id == sample.message.id:  # a second copy would be dropped
        message = msgspec.structs.replace(message, id=f"odd-{number}")
    # A node refuses private plain text, so only ciphertext reaches the machine behind a port.
    sealed = encrypt_packet(message, source.cipher) or authentic(message, source.authenticate)
    return protocols.LINK.encode(sealed)


def _numbered(data: bytes, number: int) -> bytes:
    """A statement counts only if it is newer than the last."""
    fields = msgspec.msgpack.decode(data)
    if isinstance(fields, list) and fields[1:2] == [1]:
        fields[1] = 10_000 * number
    return encode(fields)


def deliver(world: World, sample: Sample, data: bytes) -> bool:
    """Hand a node one message; whether their link is still up."""
    source, to = world.host(sample.source), world.host(sample.destination)
    for _ in range(600):
        if link := world.node(to.name).neighbours.ready_link(source.id):
            break
        world.run_for(SECOND // 10)
    assert link, "a link that was closed has not come back in a minute"
    world.handle_event(to, FrameReceived(link, frame_with(sample, data, source, to, world.now)))
    return link in to.links


def trial(
    sample: Sample, messages: Sequence[bytes], seed: int, strange: Sequence[bytes] = ()
) -> None:
    """Raises if a node fails, or comes to send or store what others could not read.

    Args:
        strange: The messages that a stranger sends, before the sample's sender sends `messages`.
    """
    world = busy_world(seed)
    stranger = sample if sample.destination == STRANGER else replace(sample, source=STRANGER)
    sent = [*((stranger, data) for data in strange), *((sample, data) for data in messages)]
    check_sent_frames(world)
    world.run_until(sample.at - 1 - len(sent))
    for sender, data in sent:
        deliver(world, sender, data)
        world.run_for(1)  # each may make its receiver wake: at one instant that is called a loop
    world.submit(sample.destination, SPEC)
    world.run_for(4 * SECOND)
    for name in sorted({sender.source for sender, _ in sent}):
        world.kill(name)
    world.run_for(12 * SECOND)
    restart_all(world)


def variants_of(world: World, message: Any, skipped: str | tuple[()] = ()) -> list[bytes]:
    """Return a message's encoded alterations, except those whose label begins with `skipped`."""
    nodes = tuple(host.id for host in world.hosts.values())
    changes = alterations_among(nodes).of(plain(message), types.type_info(type(message)))
    return [encode(value) for what, value in changes if not what.startswith(skipped)]


def send_payload(world: World, source: str, destination: str, port: str, payload: bytes) -> None:
    """Deliver a payload at once, in a packet from a neighbour."""
    sender = world.host(source)
    path = (world.now, world.now + MINUTE, 64, (Hop(sender.id, world.now),))
    packet = Packet(PacketId("odd"), sender.id, world.host(destination).id, port, payload, *path)
    deliver(world, Sample(Packet, packet, world.now, source, destination), encode(packet))
    world.run_for(1)


def begin_request(world: World, node: str, body: Any) -> list[Any]:
    """Make a user's request, and return the list to which its answer will be appended."""
    answers: list[Any] = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(node, body, "odd"), watcher)
    world.run_for(1)
    return answers


def check_sent_frames(world: World) -> None:
    """Make the world raise if a node sends a frame that others could not read."""

    def send(host: Host, effect: SendFrame) -> None:
        encode_frame(effect.frame)
        protocols.LINK.decode(effect.frame)
        world.links.send(host, effect)

    world.handlers[SendFrame] = send


def restart_all(world: World) -> None:
    """Restart every node, and check that it can read all that it has stored."""
    for host in world.hosts.values():
        world.kill(host.name)
        assert check_rows(tuple(host.rows.items())).effects == []
    world.start()
    world.run_for(10 * SECOND)
    for host in world.hosts.values():
        world.node(host.name).scheduler.catalogue.jobs()
