"""Tests that a replay reproduces the recorded effects, and locates the first difference if not."""

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner, Result

from meshd.core import Effect, Event, PayloadArrived
from meshd.host.adapters.identity import verify
from meshd.network.forwarding.echo import Echo
from meshd.node.node import Node
from meshd.node.recording import MAGIC, BlockWriter, RecordedEvent, RecordingHeader, read
from meshd.node.recording.stream import frame_entry
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from protocols.errors import InputError
from protocols.types import SECOND, Instant
from sim.cli import app
from sim.drivers.clocks import SimClock
from sim.replay import Divergence, ReplayResult
from sim.replay import replay_recording as replayed
from tests.sim.recorded_mesh import record_mesh

pytestmark = pytest.mark.long


CITIES_AT = 24
"""London's index among the sites of the contact plan."""


@pytest.fixture(scope="module")
def recordings(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    folder = tmp_path_factory.mktemp("recordings")
    clock = SimClock(5)
    trio.run(record_mesh, clock, folder, clock=clock)
    return {path.stem: path.read_bytes() for path in sorted(folder.glob("*.rec"))}


@pytest.fixture
def london(recordings: dict[str, bytes]) -> bytes:
    return recordings["London"]


def verdict_of(data: bytes) -> ReplayResult:
    return replayed(data, verify)


def events_in(data: bytes) -> list[RecordedEvent]:
    return [entry for entry in read(data) if isinstance(entry, RecordedEvent)]


@pytest.mark.extended
def test_every_node_of_a_mesh_replays_the_same(recordings: dict[str, bytes]) -> None:
    verdicts = {name: verdict_of(data) for name, data in recordings.items()}
    assert {v.difference for v in verdicts.values()} == {None}
    assert {v.ended for v in verdicts.values()} == {"stopped"}
    assert all(v.header.node.name == name for name, v in verdicts.items())
    london = verdicts["London"]
    assert london.events == len(events_in(recordings["London"])) > 100
    assert london.effects > 100 and london.signatures > 2
    assert london.last - london.first > 10 * SECOND
    kinds = {entry.kind for data in recordings.values() for entry in events_in(data)}
    assert {"Started", "PlanLoaded", "LinkUp", "ShardFinished", "JobSubmitted", "Woke"} <= kinds


def rewritten(data: bytes, number: int, **changes: object) -> bytes:
    """Return the recording with fields of event `number` changed, in blocks of ten entries."""
    entries = list(read(data))
    events = 0
    for place, entry in enumerate(entries):
        if isinstance(entry, RecordedEvent):
            events += 1
            if events == number:
                entries[place] = msgspec.structs.replace(entry, **changes)
    packer = BlockWriter()
    frames = [frame_entry(entry) for entry in entries]
    blocks = (b"".join(frames[n : n + 10]) for n in range(0, len(frames), 10))
    return MAGIC + b"".join(map(packer.block, blocks))


def first(data: bytes, holds: Callable[[RecordedEvent], object]) -> tuple[int, RecordedEvent]:
    """Return the number and the entry of the first event that satisfies `holds`."""
    return next((n, e) for n, e in enumerate(events_in(data), 1) if holds(e))


def difference_of(data: bytes) -> Divergence:
    verdict = verdict_of(data)
    assert verdict.difference is not None
    assert verdict.events == verdict.difference.number - 1
    return verdict.difference


# --- changed node logic -------------------------------------------------------------------------


def test_another_machine_is_found_at_its_event(
    london: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A changed ping reply is detected at the event in which London pings itself."""
    handle = Echo.handle

    def louder(self: Echo, event: Event, now: Instant) -> list[Effect]:
        if isinstance(event, PayloadArrived):
            event = replace(event, payload=event.payload.upper())
        return handle(self, event, now)

    monkeypatch.setattr(Echo, "handle", louder)
    to_itself = b"p%d" % CITIES_AT
    number, offer = first(
        london, lambda e: e.kind == "PayloadOffered" and to_itself in bytes(e.body)
    )
    found = difference_of(london)
    assert (found.number, found.at) == (number, offer.at)
    assert found.event.startswith("PayloadOffered(packet='p")


def test_a_machine_that_fails_is_found_at_its_event(
    london: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*_: object) -> None:
        raise AssertionError("no such shard")

    number, finished = first(london, lambda e: e.kind == "JobSubmitted")
    monkeypatch.setattr(JobCoordinator, "submit", broken)
    found = difference_of(london)
    assert (found.number, found.at, found.effect) == (number, finished.at, 0)
    assert found.replayed == "the node fails: AssertionError: no such shard"


def test_a_failure_on_record_is_a_failure_again(
    london: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a daemon crashed, its last event has no effects, and a faithful replay crashes
    there too.
    """
    number, _ = first(london, lambda e: e.kind == "JobSubmitted")
    died = rewritten(london, number, effects=None)
    assert difference_of(died).recorded == "the node fails"

    def broken(*_: object) -> None:
        raise AssertionError("no such shard")

    monkeypatch.setattr(JobCoordinator, "submit", broken)
    verdict = verdict_of(died)
    assert (verdict.same, verdict.ended, verdict.events) == (True, "failed", number)


def test_a_machine_that_wakes_at_another_time_is_found(
    london: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Node, "next_deadline", lambda self: None)
    number, woke = first(london, lambda e: e.kind == "Woke")
    found = difference_of(london)
    assert (found.number, found.at) == (number, woke.at)
    assert found.recorded == "the node's timer fires"


# --- changed recordings -------------------------------------------------------------------------


def test_a_frame_changed_by_one_bit_is_found_at_its_event(london: bytes) -> None:
    number, got = first(london, lambda e: e.kind == "FrameReceived" and e.effects)
    body = bytearray(got.body)
    body[body.index(b"hello")] ^= 1
    found = difference_of(rewritten(london, number, body=msgspec.Raw(bytes(body))))
    assert number <= found.number <= number + 1
    assert verdict_of(rewritten(london, number)).same


def test_an_effect_changed_on_record_is_found_with_its_kind(london: bytes) -> None:
    number, event = first(london, lambda e: len(e.effects or ()) >= 2)
    assert event.effects is not None
    kind, crc = event.effects[1]
    found = difference_of(
        rewritten(london, number, effects=(event.effects[0], (kind, crc ^ 1), *event.effects[2:]))
    )
    assert (found.number, found.at, found.effect) == (number, event.at, 2)
    assert found.recorded == f"{kind} #{crc ^ 1:08x}"
    assert found.replayed.startswith(kind) and found.replayed.endswith(f" #{crc:08x}")
    missing = difference_of(rewritten(london, number, effects=event.effects[:1]))
    assert (missing.effect, missing.recorded) == (2, "nothing more")


def test_a_signature_of_other_bytes_is_found_at_its_event(london: bytes) -> None:
    number, event = first(london, lambda e: e.proofs)
    for proofs, message in (
        ((bytes(32), *event.proofs[1:]), "the node signs a different message"),
        ((), "the node makes a signature that was not recorded"),
        ((*event.proofs, bytes(32)), "the node omits a recorded signature or MAC"),
    ):
        found = difference_of(rewritten(london, number, proofs=proofs))
        assert (found.number, found.replayed) == (number, message)


def test_another_seed_is_found(london: bytes) -> None:
    entries = list(read(london))
    assert isinstance(entries[0], RecordingHeader)
    entries[0] = msgspec.structs.replace(entries[0], seed="another")
    assert not verdict_of(MAGIC + BlockWriter().block(b"".join(map(frame_entry, entries)))).same


@pytest.mark.extended
def test_cut_anywhere_it_replays_up_to_the_cut(london: bytes) -> None:
    whole = rewritten(london, 0)
    counts = []
    for length in range(len(whole) * 17 // 20, len(whole), 97):  # cut after the large plan
        verdict = verdict_of(whole[:length])
        assert (verdict.same, verdict.ended) == (True, "cut")
        counts.append(verdict.events)
    assert counts == sorted(counts)
    assert 0 < counts[0] < counts[-1] <= len(events_in(london))  # equal if only the end is cut


def test_damage_is_refused_and_says_how_far_it_replays(london: bytes) -> None:
    bad = bytearray(rewritten(london, 0))
    bad[-500] ^= 1
    with pytest.raises(InputError, match=r"block \d+.*the \d\d+ events before it replay the same"):
        verdict_of(bytes(bad))


# --- the command --------------------------------------------------------------------------------


def test_the_command_tells_same_from_different_from_unreadable(
    london: bytes, tmp_path: Path
) -> None:
    def run(*arguments: str) -> Result:
        return CliRunner().invoke(app, ["replay", *arguments])

    same, other, none = (str(tmp_path / name) for name in ("same.rec", "other.rec", "none.rec"))
    Path(same).write_bytes(london)
    number, _ = first(london, lambda e: e.effects)
    Path(other).write_bytes(rewritten(london, number, effects=()))
    ran = run(same)
    assert (ran.exit_code, "same effects" in ran.stdout) == (0, True)
    different = run(same, other)
    assert different.exit_code == 1
    assert f"differs at event {number}, effect 1" in different.stdout
    assert "recorded  nothing more" in different.stdout
    facts = json.loads(run(other, "--json").stdout)
    assert (facts["same"], facts["difference"]["number"]) == (False, number)
    unread = run(none)
    assert (unread.exit_code, unread.stdout) == (2, "")
    assert unread.stderr.endswith("[unreadable-file]\n")
