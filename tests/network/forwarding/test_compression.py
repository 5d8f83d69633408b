"""Single payloads shrink on slow routes, unless their lengths could reveal a secret."""

import json
import tracemalloc
from compression import zstd
from dataclasses import replace
from random import Random

import pytest

import protocols
from meshd.base.resident_variables import SECRETS_VARIABLE
from meshd.core import (
    BlobStored,
    BlobWanted,
    Note,
    PayloadArrived,
    PayloadOffered,
    StatementAccepted,
)
from meshd.network.forwarding import compression
from meshd.network.forwarding.batching import PARCEL_PORT, SMALL_BYTES
from meshd.network.forwarding.compression import CODECS, MAGIC
from protocols.blob import Chunk, ChunkBatch
from protocols.bounds import PAYLOAD_BYTES_MAX, PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.features import NODE_FEATURES, V12
from protocols.files import FileChanges, PublishedFile
from protocols.forward import Hop, Packet, Parcel, Part, authentic
from protocols.job import Finished, Leased, LogOutput, Offer, Renew, TurnFault, TurnOutput
from protocols.jobspec import JobSpec, Limits, RunOptions, ShardSpec
from protocols.letter import Letter
from protocols.priority import Priority
from protocols.record import Presence
from protocols.resident import ResidentOrder, ResidentReport
from protocols.standing import FileOutcome, StandingOrder, StandingReport
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.identity import modelled_authenticator
from sim.engine.repeated_bytes import PATTERN_BYTES, modelled_bytes
from sim.world import post_letter
from tests.network.blobs.fetch_worlds import arrival, world_of
from tests.network.forwarding.forwarder_harness import LINE, T0, A, B, ForwarderHarness, P
from tests.sim.lattice_worlds import best_path, mesh

TEXT = json.dumps([{"sensor": "battery", "millivolts": 7_000 + n} for n in range(20)])
"""Text that is short enough for any field, and that shrinks well."""

DATA = TEXT.encode()
CID = cid_of(DATA)
JOB = "12345678/job"
OLD_FEATURES = tuple(each for each in NODE_FEATURES if each != V12)


def letter(body: bytes = DATA) -> bytes:
    return protocols.LETTER.encode(Letter(P, "inbox", body, T0 + HOUR))


def sender(rate_bps: float = 64e3, features: tuple[str, ...] = NODE_FEATURES) -> ForwarderHarness:
    node = ForwarderHarness(A, LINE, rate_bps)
    node.router.handle(StatementAccepted(B, Presence(B, "n1", (), features=features), T0 + 1), T0)
    return node


def sent(node: ForwarderHarness, port: str, payload: bytes) -> bytes:
    """Return the payload of the packet that a node makes for `B`."""
    node.hear(PayloadOffered(P, B, port, payload, MINUTE))
    (custody,) = node.forwarder.view()
    return custody.packet.payload


def received(node: ForwarderHarness, port: str, payload: bytes) -> list[PayloadArrived | Note]:
    packet = Packet(P, A, B, port, payload, T0, T0 + MINUTE, 64, (Hop(A, T0),))
    effects = node.get(A, authentic(packet, modelled_authenticator(A)))
    return [each for each in effects if isinstance(each, PayloadArrived | Note)]


def offer(**keys: object) -> Offer:
    return Offer(JOB, 0, 1, "command", None, (), (), (TEXT,), Limits(), 1, 1, T0, 5, **keys)


def finished(**keys: object) -> Finished:
    return Finished(JOB, 0, 1, "command-failed", TEXT, None, 0, 1, **keys)


def spec(**keys: object) -> JobSpec:
    return JobSpec(name="n", kind="command", shards=(ShardSpec(command=(TEXT,)),), **keys)


def whole(data: bytes) -> Chunk:
    return Chunk(cid_of(data), 0, len(data), data)


FILES = tuple(PublishedFile(f"images/{n}.png", CID, 1, n) for n in range(9))
OUTCOMES = tuple(FileOutcome(JOB, each.name, CID, 0, output=CID) for each in FILES)

COMPRESSED = {
    "a letter": ("letter", Letter(P, "inbox", DATA, T0)),
    "a log": ("job", LogOutput(JOB, 0, 1, TEXT)),
    "an offer": ("job", offer()),
    "a report": ("job", finished()),
    "a listing": ("file.list", FileChanges(0, 9, FILES, (), 0)),
    "a whole blob": ("blob", whole(DATA)),
    "a standing order": ("standing.order", StandingOrder(JOB, "*", 0, spec())),
    "a resident's order": ("node.resident", ResidentOrder("r", spec=spec(env={"A": "b"}))),
}

PLAIN = {
    "an offer with variables": ("job", offer(options=RunOptions(env={"KEY": "k"}))),
    "a service's requests": ("job", offer(is_turn=True)),
    "a service's answers": ("job", finished(turn=TurnOutput(DATA))),
    "a service's failure": ("job", finished(turn_fault=TurnFault())),
    "the leases of several users": ("job", Renew(tuple(Leased(JOB, n, 1) for n in range(50)))),
    "several blobs": ("blob", ChunkBatch((whole(DATA), whole(DATA[1:])))),
    "a piece": ("blob", Chunk(CID, 0, 2 * len(DATA), DATA)),
    "a large blob": ("blob", whole((DATA * 99)[: PUSHED_BYTES_MAX + 1])),
    "an order with variables": ("standing.order", StandingOrder(JOB, "*", 0, spec(env={"A": "b"}))),
    "results beside others' names": (
        "standing.order",
        StandingReport(JOB, "ok", outcomes=OUTCOMES),
    ),
    "an order with secrets": (
        "node.resident",
        ResidentOrder("r", spec=spec(env={SECRETS_VARIABLE: "KEY", "KEY": "k"})),
    ),
    "a resident's log": ("node.resident", ResidentReport("r", 0, 0, "running", 0, log=TEXT)),
}


@pytest.mark.parametrize(("port", "message"), COMPRESSED.values(), ids=COMPRESSED)
def test_a_listed_message_shrinks_and_arrives_unchanged(port: str, message: object) -> None:
    source = sender()
    destination = ForwarderHarness(B, LINE)
    plain = CODECS[port].encode(message)
    payload = sent(source, port, plain)
    assert len(payload) < len(plain) / 2
    assert [each.payload for each in received(destination, port, payload)] == [plain]
    assert source.forwarder.compressor.saved_sent_bytes == len(plain) - len(payload)
    assert destination.forwarder.compressor.saved_received_bytes == len(plain) - len(payload)


@pytest.mark.parametrize(("port", "message"), PLAIN.values(), ids=PLAIN)
def test_any_other_message_stays_as_it_is(port: str, message: object) -> None:
    plain = CODECS[port].encode(message)
    assert CODECS[port].decode(plain) == message
    assert len(zstd.compress(plain)) < len(plain) / 2
    assert sent(sender(), port, plain) == plain


@pytest.mark.parametrize("port", ["stream", "service.call", "guard", "standing.outcome", "app"])
def test_other_ports_are_neither_compressed_nor_expanded(port: str) -> None:
    assert sent(sender(), port, letter()) == letter()
    frame = zstd.compress(DATA)
    assert [each.payload for each in received(ForwarderHarness(B, LINE), port, frame)] == [frame]


def test_the_previous_release_gets_plain_payloads() -> None:
    assert sent(sender(features=OLD_FEATURES), "letter", letter()) == letter()


def test_data_that_does_not_shrink_stays_as_it_is() -> None:
    plain = letter(Random(1).randbytes(5_000))
    assert sent(sender(), "letter", plain) == plain


@pytest.mark.parametrize(
    ("rate_bps", "size", "shrinks"),
    [
        (500e3, 400, True),
        (500e3, 200, False),
        (10e6, 800, False),
        (10e6, 8_000, True),
        (200e6, 150_000, False),
    ],
)
def test_only_a_long_enough_transmission_is_worth_it(
    rate_bps: float, size: int, shrinks: bool
) -> None:
    node = sender(rate_bps)
    assert sent(node, "letter", letter((DATA * 200)[:size])).startswith(MAGIC) == shrinks


def test_a_fast_mesh_neither_searches_nor_decodes(monkeypatch: pytest.MonkeyPatch) -> None:
    node = sender(10e9)
    monkeypatch.setattr(node.router, "predict", None)
    monkeypatch.setitem(CODECS, "letter", None)
    assert sent(node, "letter", letter()) == letter()


def test_a_payload_that_is_too_large_is_not_made_to_fit() -> None:
    (lost,) = sender().hear(PayloadOffered(P, B, "letter", letter() + bytes(1 << 18), MINUTE))
    assert lost.code == "payload-too-large"


def test_a_parcel_has_one_frame_for_each_part_that_was_small_before() -> None:
    node = sender()
    logs = [LogOutput(JOB, n, 1, TEXT * (9 if n == 3 else 1)) for n in range(4)]
    plain = list(map(protocols.JOB.encode, logs))
    for n, payload in enumerate(plain):
        node.hear(PayloadOffered(f"p{n}", B, "job", payload, MINUTE, priority=Priority.CONTROL))
    packets = [custody.packet for custody in node.forwarder.view()]
    (parcel,) = (each.payload for each in packets if each.port == PARCEL_PORT)
    parts = protocols.PARCEL.decode(parcel).parts
    assert [zstd.decompress(part.payload) for part in parts] == plain[1:3]
    arrived = received(ForwarderHarness(B, LINE), PARCEL_PORT, parcel)
    assert [each.payload for each in arrived] == plain[1:3]


def undeclared(size: int, window_log: int = 17) -> bytes:
    """Return a frame of zeros whose header does not give its size."""
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: window_log})
    return compressor.compress(bytes(size)) + compressor.flush()


def in_parcel(payload: bytes) -> tuple[str, bytes]:
    return PARCEL_PORT, protocols.PARCEL.encode(Parcel((Part(P, "job", payload),)))


BAD = {
    "one byte too many": lambda: ("letter", zstd.compress(bytes(PAYLOAD_BYTES_MAX + 1))),
    "a large size": lambda: ("letter", zstd.compress(bytes(8 << 20))),
    "an undeclared size": lambda: ("letter", undeclared(8 << 20)),
    "a large window": lambda: ("letter", undeclared(9, window_log=22)),
    "a cut frame": lambda: ("letter", zstd.compress(letter())[:-1]),
    "two frames": lambda: ("letter", 2 * zstd.compress(letter())),
    "garbage": lambda: ("letter", MAGIC + DATA),
    "a large part": lambda: in_parcel(zstd.compress(bytes(SMALL_BYTES + 1))),
}


@pytest.mark.parametrize("fault", BAD)
def test_a_bad_frame_is_refused_in_little_memory(fault: str) -> None:
    node = ForwarderHarness(B, LINE)
    port, payload = BAD[fault]()
    tracemalloc.start()
    try:
        (note,) = received(node, port, payload)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (note.code, note.fields["node"]) == ("bad-message", A)
    assert "a compressed payload" in note.fields["message"]
    assert peak_bytes < 4 * PAYLOAD_BYTES_MAX
    assert node.forwarder.compressor.saved_received_bytes == 0


@pytest.mark.long
def test_only_a_simulation_takes_a_pattern_for_incompressible() -> None:
    assert sent(sender(), "letter", letter(bytes(5_000))).startswith(MAGIC)
    world = world_of([("ground", "sat", 0, 3_600)], 64e3)
    sat = world.host("sat")

    def saved_by(data: bytes) -> int:
        before = world.node("sat").forwarder.compressor.saved_sent_bytes
        posted = post_letter(world, "sat", "ground", data)
        cid = sat.blobs.put(data)
        world.deliver(sat, BlobStored(cid, len(data)))
        world.deliver(world.host("ground"), BlobWanted(cid, sat.id, MINUTE, 5))
        arrival(world, cid)
        world.run_for(5 * SECOND)
        assert world.recorder.letters[posted].state == "ok"
        return world.node("sat").forwarder.compressor.saved_sent_bytes - before

    pattern = Random(1).randbytes(PATTERN_BYTES)
    assert saved_by(bytes(5_000)) == 0
    assert [saved_by(modelled_bytes(pattern, size)[:]) for size in (301, 5_000)] == [0, 0]
    assert saved_by(DATA) > len(DATA)


def test_a_letter_in_custody_survives_the_rollback_of_its_destination(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    contacts = [
        ("sat", "relay", 0, 60),
        ("relay", "ground", 100, 3_600),
        ("sat", "relay", 200, 3_600),
    ]
    world = world_of(contacts, 64e3)
    posted = post_letter(world, "sat", "ground", DATA)
    world.run_for(70 * SECOND)
    assert len(world.node("relay").forwarder.view()[0].packet.payload) < len(DATA) / 2
    world.kill("ground")
    world.host("ground").config = replace(world.host("ground").config, features=OLD_FEATURES)
    monkeypatch.setattr(compression, "expanded", lambda port, payload, bytes_max: payload)
    world.restart("ground")
    world.run_for(10 * MINUTE)
    assert world.node("ground").refusals.by_author[world.host("sat").id].code == "bad-message"
    assert world.recorder.letters[posted].state == "ok"


@pytest.mark.long
def test_a_lattice_still_learns_the_sites_of_the_nodes_that_a_payload_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    path = best_path()
    world = mesh(path)
    source = world.node("London")
    third = world.host(path[1]).id
    monkeypatch.setattr(source.forwarder.compressor.rates, "to_bps", lambda *_: 64e3)
    post_letter(world, "London", "Sydney")  # The receipt brings the presence of Sydney.
    world.run_for(5 * SECOND)
    offered = PayloadOffered(P, world.host("Sydney").id, "letter", letter(), MINUTE)
    naming = replace(offered, payload=letter(DATA + third.encode()))
    assert source.forwarder.compressor.compress(offered, world.now).payload.startswith(MAGIC)
    assert source.forwarder.compressor.compress(naming, world.now) == naming


def test_a_node_with_the_switch_off_sends_plain_and_still_expands() -> None:
    source = sender()
    destination = ForwarderHarness(B, LINE)
    for node in (source, destination):
        node.forwarder.compressor.is_enabled = False
    assert sent(source, "letter", letter()) == letter()
    assert received(destination, "letter", zstd.compress(letter()))[0].payload == letter()
