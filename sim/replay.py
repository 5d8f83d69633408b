"""Replay: a recorded life lived again. The same node, given the same events, wants the same."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import zip_longest
from random import Random

import msgspec

from meshd.contacts.link_policy import function_digests
from meshd.core import Effect, Event, PlanLoaded, TimerFired
from meshd.intake.functions import UserFunction
from meshd.node import Node
from meshd.recording import (
    Entry,
    RecordedEvent,
    RecordingEnd,
    RecordingHeader,
    events_of,
    read,
    summary,
)
from protocols.errors import InputError
from protocols.record import Verifier
from protocols.types import Instant, NodeId

SHOWN_MAX = 400
"""Characters of an event or effect that are shown."""


class Divergence(msgspec.Struct, frozen=True):
    """Where a replay first goes another way: at an event, counted from 1, and its effect."""

    number: int
    at: Instant
    event: str
    effect: int
    """Counted from 1; 0 when it is not an effect that differs."""
    recorded: str
    replayed: str


class ReplayResult(msgspec.Struct, frozen=True):
    """What a replay found."""

    header: RecordingHeader
    events: int
    effects: int
    signatures: int
    first: Instant
    last: Instant
    ended: str
    """"stopped" or "full" as it says itself; "cut" when it says nothing; "failed" at a fault."""
    difference: Divergence | None

    @property
    def same(self) -> bool:
        return self.difference is None


def replay_recording(
    data: bytes, verifier: Verifier, routing: UserFunction | None = None
) -> ReplayResult:
    """Live a recording again, up to its end or the first difference.

    `verifier` knows the signatures of the mesh it was made in, and `routing` is its rule: a
    recording holds no code. Raises InputError with a code when the recording cannot be read, saying
    how far it went.
    """
    entries = read(data)
    header = next(entries)
    assert isinstance(header, RecordingHeader)
    life = Replayer(header, verifier)
    try:
        for at, event, entry in events_of(life.watch(entries)):
            life.replay_event(_with_routing(event, routing), at, entry)
            if life.difference is not None or life.ended == "failed":
                break
    except InputError as error:
        message = f"{error.message}; the {life.events} events before it replay the same"
        raise InputError(error.code, message) from None
    return life.verdict()


def _with_routing(event: Event, routing: UserFunction | None) -> Event:
    if not isinstance(event, PlanLoaded):
        return event
    digest = function_digests(event.plan.policy_code).get("routing")
    if digest is None:
        return event
    if routing is None or routing.digest != digest:
        advice = "name that file, unchanged, with --routing FILE.py:FUNCTION"
        raise InputError("bad-function", f"it routed by a rule of its own ({digest}): {advice}")
    return PlanLoaded(replace(event.plan, routing=routing))


class RecordedSigner:
    """Stands in for the key: gives back what it made, if that fits what is signed."""

    def __init__(self, me: NodeId, verifier: Verifier) -> None:
        self._me = me
        self._verifier = verifier
        self._recorded: list[bytes] = []
        self.signed = 0
        self.problem = ""
        """What does not fit."""

    def expect(self, recorded: tuple[bytes, ...]) -> None:
        self._recorded = list(recorded)

    def sign(self, message: bytes) -> bytes:
        if not self._recorded:
            self.problem = self.problem or "it signs what was not signed"
            return b""
        self.signed += 1
        signature = self._recorded.pop(0)
        if not self._verifier(self._me, message, signature):
            self.problem = self.problem or "it signs other bytes"
        return signature

    def authenticate(self, node: NodeId, message: bytes) -> bytes:
        """What was made then: if that was of another message, the frame that bears it differs."""
        if not self._recorded:
            self.problem = self.problem or "it authenticates what it did not"
            return b""
        return self._recorded.pop(0)

    def mismatch(self) -> str:
        """What did not fit since `give`; "" when all did."""
        odd = self.problem
        self.problem = ""
        return odd or ("it leaves unsigned what was signed" if self._recorded else "")


class Replayer:
    """The node of a recording, and what has been compared so far."""

    def __init__(self, header: RecordingHeader, verifier: Verifier) -> None:
        self.header = header
        self.hand = RecordedSigner(header.node.node, verifier)
        keys = self.hand.sign, verifier, self.hand.authenticate
        self.node = Node(header.node, Random(header.seed), *keys, header.revision)
        self.events = self.effects = 0
        self.first = self.last = header.started_at
        self.ended = "cut"
        self.difference: Divergence | None = None

    def watch(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        """Entries on their way; the last says how the recording ends."""
        for entry in entries:
            if isinstance(entry, RecordingEnd) and self.ended == "cut":
                self.ended = entry.why
            yield entry

    def replay_event(self, event: Event, at: Instant, entry: RecordedEvent) -> None:
        """One event: let the node have it, and compare what it does."""
        found = self._due(event, at) or self._live(event, at, entry)
        if found is not None:
            effect, recorded, replayed = found
            shown = _shown(event)
            number = self.events + 1
            self.difference = Divergence(number, at, shown, effect, recorded, replayed)
            return
        self.first = at if self.events == 0 else self.first
        self.last = at
        self.events += 1

    def _due(self, event: Event, at: Instant) -> tuple[int, str, str] | None:
        if not isinstance(event, TimerFired):
            return None
        deadline = self.node.next_deadline()
        if deadline is not None and deadline <= at:
            return None
        return 0, "it wanted to be woken", f"it does not, before {deadline}"

    def _live(self, event: Event, at: Instant, entry: RecordedEvent) -> tuple[int, str, str] | None:
        self.hand.expect(entry.proofs)
        try:
            effects = self.node.handle(event, at)
        except Exception as error:  # noqa: BLE001 - whatever the node raises is what we look for
            failure = f"it fails: {type(error).__name__}: {error}"
            if entry.effects is None:
                self.ended = "failed"
                return None
            return 0, f"it wants {len(entry.effects)} effects", failure[:SHOWN_MAX]
        odd = self.hand.mismatch()
        if odd:
            return 0, f"it uses its key {len(entry.proofs)} times", odd
        if entry.effects is None:
            return 0, "it fails", f"it wants {len(effects)} effects"
        return self._compared(entry, effects)

    def _compared(self, entry: RecordedEvent, effects: list[Effect]) -> tuple[int, str, str] | None:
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
        return ReplayResult(
            self.header,
            self.events,
            self.effects,
            self.hand.signed,
            self.first,
            self.last,
            self.ended,
            self.difference,
        )


def _shown(what: object) -> str:
    text = repr(what)
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."
