"""Deterministic replay of a daemon's recording.

A node is deterministic: given the same events, it returns the same effects. This module feeds the
recorded events to a new node and reports the first effect that differs from the recording.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import zip_longest
from random import Random

import msgspec

from meshd.base.intake.functions import UserFunction
from meshd.core import Effect, Event, PlanLoaded, TimerFired
from meshd.node.node import Node
from meshd.node.recording import (
    Entry,
    RecordedEvent,
    RecordingEnd,
    RecordingHeader,
    events_of,
    read,
    summary,
)
from meshd.node.recording.cipher import ReplayedCipher
from meshd.orbits.contacts.link_policy import function_digests
from protocols.errors import InputError
from protocols.record import Verifier
from protocols.types import Instant, NodeId

SHOWN_MAX = 400
"""Maximum number of characters of an event or effect that are shown in a `Divergence`."""


class Divergence(msgspec.Struct, frozen=True):
    """The first point at which a replay differs from the recording."""

    number: int
    """The position of the event in the recording, counted from 1."""
    at: Instant
    event: str
    effect: int
    """The position of the differing effect, counted from 1, or 0 if something else differs."""
    recorded: str
    """A description of what the node did when it was recorded."""
    replayed: str
    """A description of what the node did in the replay."""


class ReplayResult(msgspec.Struct, frozen=True):
    """The result of a replay: how much was replayed, and the first difference, if any."""

    header: RecordingHeader
    events: int
    effects: int
    signatures: int
    first: Instant
    """The time of the first event that replayed identically."""
    last: Instant
    """The time of the last event that replayed identically."""
    ended: str
    """How the recording ends.

    "stopped" and "full" come from the recording's end marker, and "cut" means that no marker was
    read. "failed" means that the node raised an exception, both when recorded and in the replay.
    """
    difference: Divergence | None

    @property
    def same(self) -> bool:
        """Whether the replay matched the recording."""
        return self.difference is None


def replay_recording(
    data: bytes,
    verifier: Verifier,
    routing: UserFunction | None = None,
    placement: UserFunction | None = None,
) -> ReplayResult:
    """Replay a recording up to its end or the first difference.

    Args:
        data: The contents of the recording file.
        verifier: Verifies the signatures of the mesh in which the recording was made.
        routing: The custom routing rule that the daemon used, if any. Recordings contain no code,
            so the caller has to supply it.
        placement: The custom placement rule that the daemon used, if any.

    Raises:
        InputError: If the recording cannot be read, or needs a different rule. After the
            header, the message says how many events were replayed before the error.
    """
    entries = read(data)
    header = next(entries)
    assert isinstance(header, RecordingHeader)
    rule = _same_rule("placement", header.placement, placement)
    replayer = Replayer(header, verifier, rule)
    try:
        for at, event, entry in events_of(replayer.watch(entries)):
            replayer.replay_event(_with_routing(event, routing), at, entry)
            if replayer.difference is not None or replayer.ended == "failed":
                break
    except InputError as error:
        message = f"{error.message}; the {replayer.events} events before it replay the same"
        raise InputError(error.code, message) from None
    return replayer.verdict()


def _with_routing(event: Event, routing: UserFunction | None) -> Event:
    if not isinstance(event, PlanLoaded):
        return event
    digest = function_digests(event.plan.policy_code).get("routing", "")
    rule = _same_rule("routing", digest, routing)
    return PlanLoaded(replace(event.plan, routing=rule)) if rule else event


def _same_rule(kind: str, digest: str, given: UserFunction | None) -> UserFunction | None:
    """Return the given rule if it has the recorded digest, or None if no digest was recorded."""
    if digest and (given is None or given.digest != digest):
        problem = f"the recorded daemon used a custom {kind} rule ({digest})"
        advice = f"pass the same, unmodified file with --{kind} FILE.py:FUNCTION"
        raise InputError("bad-function", f"{problem}: {advice}")
    return given if digest else None


class RecordedSigner:
    """A replacement for the node's private key that returns the recorded signatures and MACs.

    It verifies each signature against the message being signed, and remembers any mismatch. Its
    `cipher` returns the recorded results of encryption and decryption.
    """

    def __init__(self, me: NodeId, verifier: Verifier) -> None:
        self._me = me
        self._verifier = verifier
        self._recorded: list[bytes] = []
        self.cipher = ReplayedCipher(self._take_cipher_result, self._complain)
        self.signed = 0
        self.problem = ""
        """A description of the first mismatch during the current event, or "" if there was none."""

    def expect(self, recorded: tuple[bytes, ...]) -> None:
        """Load the signatures and MACs that were recorded for the next event."""
        self._recorded = list(recorded)

    def sign(self, message: bytes) -> bytes:
        if not self._recorded:
            self._complain("the node makes a signature that was not recorded")
            return b""
        self.signed += 1
        signature = self._recorded.pop(0)
        if not self._verifier(self._me, message, signature):
            self._complain("the node signs a different message")
        return signature

    def authenticate(self, node: NodeId, message: bytes) -> bytes:
        """Return the next recorded MAC without verifying it.

        If the message has changed, the frame that carries it differs from the recording, so the
        difference is still detected.
        """
        if not self._recorded:
            self._complain("the node computes a MAC that was not recorded")
            return b""
        return self._recorded.pop(0)

    def _take_cipher_result(self) -> bytes:
        if not self._recorded:
            self._complain("the node encrypts or decrypts a packet that was not recorded")
            return b""
        return self._recorded.pop(0)

    def _complain(self, problem: str) -> None:
        self.problem = self.problem or problem

    def mismatch(self) -> str:
        """Return and clear the description of any mismatch since `expect`; "" if there was none."""
        problem = self.problem
        self.problem = ""
        return problem or ("the node omits a recorded signature or MAC" if self._recorded else "")


class Replayer:
    """Feeds recorded events to a new node and compares its behaviour with the recording."""

    def __init__(
        self, header: RecordingHeader, verifier: Verifier, placement: UserFunction | None = None
    ) -> None:
        self.header = header
        self.signer = RecordedSigner(header.node.node, verifier)
        keys = self.signer.sign, verifier, self.signer.authenticate
        config = replace(header.node, placement=placement)  # Code in the file must never run.
        self.node = Node(config, Random(header.seed), *keys, self.signer.cipher)
        self.events = self.effects = 0
        self.first = self.last = header.started_at
        self.ended = "cut"
        self.difference: Divergence | None = None

    def watch(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        """Yield the entries unchanged, and note in `ended` the reason given by the end marker."""
        for entry in entries:
            if isinstance(entry, RecordingEnd) and self.ended == "cut":
                self.ended = entry.why
            yield entry

    def replay_event(self, event: Event, at: Instant, entry: RecordedEvent) -> None:
        """Replay one event, and set `difference` if the node does not behave as recorded."""
        found = self._check_timer(event, at) or self._check_event(event, at, entry)
        if found is not None:
            effect, recorded, replayed = found
            shown = _shown(event)
            number = self.events + 1
            self.difference = Divergence(number, at, shown, effect, recorded, replayed)
            return
        self.first = at if self.events == 0 else self.first
        self.last = at
        self.events += 1

    def _check_timer(self, event: Event, at: Instant) -> tuple[int, str, str] | None:
        """Return (0, recorded, replayed) if a recorded timer event is not due in the replay."""
        if not isinstance(event, TimerFired):
            return None
        deadline = self.node.next_deadline()
        if deadline is not None and deadline <= at:
            return None
        return 0, "the node's timer fires", f"no timer is due (next deadline: {deadline})"

    def _check_event(
        self, event: Event, at: Instant, entry: RecordedEvent
    ) -> tuple[int, str, str] | None:
        """Let the node handle an event; return (effect number, recorded, replayed) if it
        differs.
        """
        self.signer.expect(entry.proofs)
        try:
            effects = self.node.handle(event, at)
        except Exception as error:  # noqa: BLE001 - any exception is a result of the replay
            failure = f"the node fails: {type(error).__name__}: {error}"
            if entry.effects is None:
                self.ended = "failed"
                return None
            return 0, f"the node returns {len(entry.effects)} effects", failure[:SHOWN_MAX]
        problem = self.signer.mismatch()
        if problem:
            return 0, f"the node uses its key {len(entry.proofs)} times", problem
        if entry.effects is None:
            return 0, "the node fails", f"the node returns {len(effects)} effects"
        return self._compare_effects(entry, effects)

    def _compare_effects(
        self, entry: RecordedEvent, effects: list[Effect]
    ) -> tuple[int, str, str] | None:
        pairs = zip_longest(entry.effects or (), effects)
        for number, (recorded, effect) in enumerate(pairs, 1):
            replayed = summary(effect) if effect is not None else None
            if recorded != replayed:
                was = f"{recorded[0]} #{recorded[1]:08x}" if recorded else "nothing more"
                shown = f"{_shown(effect)} #{replayed[1]:08x}" if replayed else "nothing more"
                return number, was, shown
            self.effects += 1
        return None

    def verdict(self) -> ReplayResult:
        """Return the result of the replay so far."""
        return ReplayResult(
            self.header,
            self.events,
            self.effects,
            self.signer.signed,
            self.first,
            self.last,
            self.ended,
            self.difference,
        )


def _shown(what: object) -> str:
    text = repr(what)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."
