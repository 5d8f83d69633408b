"""No message ends a node, whatever its fields and its sender; later releases are safe."""

from dataclasses import replace
from itertools import pairwise
from operator import attrgetter
from random import Random

import msgspec
import pytest
from msgspec.msgpack import decode, encode

from meshd.core import FrameReceived, SendFrame
from meshd.core.ports import SET_ASIDE_ROW
from meshd.scheduler.jobs import states
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.states import JobStatus
from protocols import features, jobspec, record
from protocols.bounds import Epoch
from protocols.cipher import encrypt_packet
from protocols.forward import Hop, Packet
from protocols.gossip import Records
from protocols.guard import AppendRows, Row
from protocols.job import Bid
from protocols.jobspec import JobSpec, ShardSpec
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND
from sim.world import World
from sim.world_options import WorldOptions
from tests.odd_peers.scene import TYPES, altered, busy_world, deliver, samples, trial
from tests.sim.sample_worlds import START, WORKER, cabled, submit

SEED = 1
UNCHECKED = WorldOptions(check_invariants=False)


def tiered(kind: type):
    """Return `kind` as a parameter. A job's row has so many fields that it takes a minute."""
    marks = [pytest.mark.extended] if kind.__name__ == "JobRow" else []
    return pytest.param(kind, marks=marks, id=kind.__name__)


@pytest.mark.long
@pytest.mark.parametrize("kind", [tiered(kind) for kind in TYPES])
def test_no_alteration_of_a_message_ends_a_node(kind: type) -> None:
    sample = samples(SEED)[kind]
    taken, refused = altered(sample, SEED)
    assert taken and refused
    order = Random(SEED).sample(list(taken), len(taken))
    trial(sample, [*order, *refused], SEED, strange=order[::-1])


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("kind", TYPES, ids=attrgetter("__name__"))
def test_nor_do_those_of_its_sender_or_of_a_stranger_alone(kind: type) -> None:
    sample = samples(SEED)[kind]
    taken, refused = altered(sample, SEED)
    order = Random(SEED).sample(list(taken), len(taken))
    trial(sample, [*order, *refused], SEED)  # raises if a node fails
    trial(sample, [], SEED, strange=order[::-1])


@pytest.mark.long
def test_the_rows_of_the_trials_reach_a_coordinator() -> None:
    sample = samples(SEED)[states.JobRow]
    world = busy_world(SEED)
    world.run_until(sample.at)
    deliver(world, sample, encode(sample.message))
    world.run_for(4 * SECOND)
    world.kill(sample.source)
    world.run_for(12 * SECOND)
    scheduler = world.node(sample.destination).scheduler
    (job,) = [name for name in scheduler.replicator.names() if name.startswith("odd-")]
    assert scheduler.coordinator.find(job) is not None


@pytest.mark.long
def test_a_bid_may_list_more_idle_slots_than_the_beacon_of_its_node() -> None:
    """The load of the nodes became negative, and the next auction took its square root."""
    sample = samples(2)[Bid]
    (bid,) = [data for data, what in altered(sample, 2)[0].items() if what == "Bid.free_ns x 16"]
    assert decode(bid, type=Bid).free_ns.count(0) > WORKER.slots
    trial(sample, [bid], 2)  # raises if a node fails


def test_a_row_whose_counters_are_at_their_bound_stays_readable_when_they_grow() -> None:
    most = states.TALLY_LIMIT
    row = states.ShardRow(states.Phase.DELIVERED, epoch=most, replaced=most, failures=most)
    again = row.unassigned(row.replaced + 1).offered("node").failed("exit", "status 1")
    stored = states.read_shard_row(encode(again))
    assert (stored.replaced, stored.failures) == (most, most)
    assert msgspec.convert(stored.epoch, Epoch) == 1 << 41


def line() -> World:
    world = cabled("ab", "bc", physics=UNCHECKED)
    world.run_for(10 * SECOND)
    return world


def a_sends_b(world: World, frame: bytes) -> bool:
    """Whether their link stays."""
    link = world.node("b").neighbours.ready_link(world.host("a").id)
    world.inject(world.host("b"), FrameReceived(link, frame))
    world.run_for(30 * SECOND)
    return link in world.host("b").links


def signed(world: World, author: str, body: object, by: str = "") -> record.Record:
    data = encode([world.host(author).id, 10_000, world.now, HOUR, body, "a later field"])
    return record.Record(data, world.host(by or author).sign(record.DOMAIN + data))


@pytest.mark.parametrize(
    ("frame", "code", "stays"),
    [
        (encode(["later", 1]), "unknown-message", True),
        (encode(["beat", "now"]), "bad-message", True),
        (b"\xc1", "bad-message", False),
        (encode({"beat": 1}), "bad-message", False),
    ],
)
def test_only_a_broken_encoding_ends_a_link(frame: bytes, code: str, stays: bool) -> None:
    world = line()
    assert a_sends_b(world, frame) == stays
    assert world.node("b").refusals.by_author[world.host("a").id][:2] == (1, code)


@pytest.mark.parametrize(("by", "stays"), [("c", True), ("a", False)])
def test_an_unreadable_statement_counts_against_whoever_signed_it(by: str, stays: bool) -> None:
    world = line()
    assert a_sends_b(world, encode(Records((signed(world, "c", ["presence", 7], by),)))) == stays
    assert list(world.node("b").refusals.by_author) == [world.host(by).id]


def with_features(links: str, **given: tuple[str, ...]) -> World:
    world = World(1, start=START, physics=UNCHECKED)
    for name in links:
        host = world.add(name)
        host.config = replace(host.config, features=given.get(name, features.NODE_FEATURES))
    world.start()
    for one, other in pairwise(links):
        world.connect(one, other)
    world.run_for(20 * SECOND)
    return world


def test_a_statement_of_a_later_kind_travels_unchanged() -> None:
    world = with_features("abcd")
    later, tag = signed(world, "a", ["weather", {"x": 1}]), tag_of(world.host("a").id, "weather")
    assert a_sends_b(world, encode(Records((later,))))
    assert world.node("c").gossip.tables().statements.get(tag).record == later
    assert world.node("d").gossip.tables().statements.get(tag).record == later


def test_later_fields_of_a_packet_pass_a_relay_and_its_restart() -> None:
    world, frames = line(), []
    a, c, now = world.host("a"), world.host("c"), world.now
    packet = Packet(
        "p", a.id, c.id, "app", b"x", now, now + HOUR, 9, (Hop(a.id, now),), durable=True
    )
    tail = b"\xcd\x00\x07"  # 7, as no encoder here would write it
    world.kill("c")
    assert a_sends_b(
        world, encode([*decode(encode(encrypt_packet(packet, a.cipher))), msgspec.Raw(tail)])
    )
    world.kill("b")
    world.start("b", "c")
    world.handlers[SendFrame] = lambda host, sent: (
        frames.append(sent.frame),
        world.links.send(host, sent),
    )
    world.run_for(MINUTE)
    (carried,) = [frame for frame in frames if decode(frame)[0] == "packet"]
    assert carried.endswith(tail) and "p" in world.node("c").forwarder.tables().delivered


class LaterSpec(JobSpec, frozen=True):
    colour: str | msgspec.UnsetType = msgspec.UNSET


def test_a_simulated_job_with_an_unknown_field_is_refused() -> None:
    world = with_features("ab")
    job = world.submit("a", LaterSpec("n", "onnx", (ShardSpec(),), colour="red"))
    world.run_for(MINUTE)
    assert world.recorder.jobs[job].refusal[1] == "bad-job"


def test_a_field_that_is_added_to_a_job_is_unset_unless_used() -> None:
    parts = ("JobSpec", "StageSpec", "ShardSpec", "File", "Limits", "PlacementSpec", "RegionSpec")
    fields = {name: msgspec.structs.fields(getattr(jobspec, name)) for name in parts}
    always_sent = {
        name: sum(field.default is not msgspec.UNSET for field in fields[name]) for name in parts
    }
    assert always_sent == {  # as in 0.1.0
        "JobSpec": 17,
        "StageSpec": 7,
        "ShardSpec": 5,
        "File": 2,
        "Limits": 5,
        "PlacementSpec": 6,
        "RegionSpec": 7,
    }


ODD_ROWS = [
    *((key, b"\xc1") for key in ("", "end", "job/0", "job/1", "job/7", "shard/0", "sink/1")),
    *((key, encode(["delivered"])) for key in ("shard/x", "shard/-1", "shard/9999", "1/shard/")),
    ("sink/x", b"n"),
    ("end", encode(["odd", "x", 5])),
]


@pytest.mark.long
@pytest.mark.parametrize(("key", "value"), [*ODD_ROWS, ("later", b"\xc1")])
def test_a_guardian_stores_no_row_that_it_cannot_read(
    key: str, value: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, send = line(), JobReplicator._send

    def with_row(self: JobReplicator, node: str, message: object, now: int) -> object:
        if isinstance(message, AppendRows) and message.rows:
            message = msgspec.structs.replace(message, rows=(*message.rows, Row(key, value)))
        return send(self, node, message, now)

    monkeypatch.setattr(JobReplicator, "_send", with_row)
    job = submit(world, "a", "a", 2, 1.0)
    world.run_for(MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED
    is_kept = world.host("b").rows.get(f"guard/{job}/{key}") == value
    codes = [count.code for count in world.node("b").refusals.by_author.values()]
    assert (is_kept, codes) == ((True, []) if key == "later" else (False, ["bad-row"]))


@pytest.mark.long
@pytest.mark.parametrize(("key", "value"), ODD_ROWS)
def test_an_odd_row_on_disk_is_set_aside_and_its_job_goes_on(key: str, value: bytes) -> None:
    world = line()
    job = submit(world, "a", "c", 2, 8.0)
    world.run_for(3 * SECOND)
    world.kill("b")
    rows, key = world.host("b").rows, f"guard/{job}/{key}"
    rows[key] = value
    world.restart("b")
    world.run_for(2 * MINUTE)
    assert rows[SET_ASIDE_ROW.prefix + key] == value and key in world.node("b").set_aside
    assert world.job(job).row.status is JobStatus.COMPLETED


@pytest.mark.long
def test_a_node_starts_from_a_store_whose_every_row_is_garbage() -> None:
    world = busy_world(SEED)
    world.run_for(6 * SECOND)
    keys = {name: tuple(sorted(host.rows)) for name, host in world.hosts.items()}
    for name, host in world.hosts.items():
        world.kill(name)
        host.rows.update(dict.fromkeys(keys[name], b"\xc1"))
    world.start()
    world.run_for(10 * SECOND)
    assert {name: world.node(name).set_aside for name in keys} == keys
