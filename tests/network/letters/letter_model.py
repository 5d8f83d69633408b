"""A model of one stream between two real `Letters` machines, for the search of all states.

The network is the set of all messages ever sent. Any of them may arrive at any step or never, which
covers loss, duplication, delay and reordering. A machine is rebuilt from its inputs, and each of
its transitions is computed once. A commit is atomic with its event, and the sender's letters do not
expire.
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

import protocols
from meshd.core import (
    Event,
    LetterArrived,
    LetterPosted,
    LetterSettled,
    LetterTaken,
    PayloadArrived,
    Started,
    TimerFired,
)
from meshd.network.letters.letters import Letters
from meshd.network.letters.outbox import LETTER_PORT
from meshd.network.letters.restored import after_restore
from protocols.letter import INBOX, Letter, LetterMessage
from protocols.types import HOUR, MINUTE, Instant, NodeId, PacketId
from tests.network.letters.letter_node import T0, A, B, LetterNode
from tests.routing.new_routers import router_and_cluster
from tests.state_search import SearchResult, search

DAY = 24 * HOUR
CLOCKS = {"a right clock": T0, "a clock that is a day ahead": T0 + DAY}
"""The clocks with which the sender may start."""

Rows = tuple[tuple[str, bytes], ...]


class Bounds(NamedTuple):
    """The greatest number of times that each kind of step is taken on one path."""

    letters: int
    restarts: int = 0
    wipes: int = 0
    restores: int = 0
    jumps: int = 0
    """Moments at which the receiver's clock is past the expiry of all letters."""
    drops_epochs: bool = False
    """Whether any copy of a letter may lose its epoch, as it does in release 0.5.0."""


@dataclass(eq=False)
class End:
    """One state of the sender or the receiver, with the first inputs that have led to it."""

    me: NodeId
    seed: int
    inputs: tuple[tuple[Event, Instant], ...]
    rows: Rows
    pending: tuple[str, ...]
    unread: tuple[int, ...]
    transitions: dict[Hashable, Transition] = field(default_factory=dict)


class Transition(NamedTuple):
    end: End
    sent: frozenset[bytes]
    released: tuple[str, ...]
    settled: frozenset[tuple[str, str]]


class State(NamedTuple):
    """Both ends and the network, and what an observer remembers. Letters are named 0, 1, ..."""

    left: Bounds
    sender: End | None
    receiver: End
    clock: Instant = T0
    network: frozenset[bytes] = frozenset()
    backup: tuple[NodeId, Rows, tuple[str, ...]] | None = None
    """The node that was backed up, its rows, and the receiver's `log` at that time."""
    disk: int = 0
    """The number of disks that the sender has lost."""
    posted: tuple[int, ...] = ()
    """The value of `disk` when each letter was posted."""
    orphans: int = 0
    """The number of letters before a wipe that a backup outlives. Later letters may skip them."""
    log: tuple[str, ...] = ()
    """The letters that the receiver's present disk has made readable, in order."""
    readable: frozenset[str] = frozenset()
    """The letters that any disk of the receiver has made readable."""
    settled: frozenset[tuple[str, str]] = frozenset()


class LetterModel:
    """The steps and the promises of a stream within given bounds."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._ends: dict[Hashable, End] = {}
        self._starts: dict[Hashable, End] = {}
        self._messages: dict[bytes, tuple[str, NodeId, Event]] = {}

    def search(self) -> SearchResult:
        initial = State(self._bounds, None, self._start(B, 0, (), T0))
        return search(initial, self._steps, self._breach)

    def _breach(self, state: State) -> str | None:
        has_jumped = state.left.jumps < self._bounds.jumps
        for letter, code in sorted(state.settled):
            if letter not in state.readable and code == "ok":
                return f"letter {letter} is delivered, but was never readable"
            if letter not in state.readable and not has_jumped:
                return f"letter {letter} has failed as {code} without need"
        for index, letter in enumerate(state.log):
            for other in state.log[:index]:
                if other == letter:
                    return f"letter {letter} is readable twice"
                if other > letter and state.posted[int(other)] == state.posted[int(letter)]:
                    return f"letter {other} is readable before letter {letter}"
        for letter in state.sender.pending if state.sender and not has_jumped else ():
            if int(letter) < state.orphans:
                continue
            if letter not in state.readable and letter < max(state.readable, default=""):
                return f"letter {letter} is skipped, although it is still being sent"
        return None

    # --- steps ------------------------------------------------------------------------------------

    def _steps(self, state: State) -> Iterator[tuple[str, State]]:
        sender = state.sender
        receiver = state.receiver
        if sender is None:
            yield from self._started(state, A, (), "starts")
            return
        now = sender.inputs[-1][1]
        if state.left.letters:
            name = len(state.posted)
            post = LetterPosted(PacketId(str(name)), B, INBOX, b"", 7 * DAY, "s")
            posting = _spend(state, "letters")._replace(posted=(*state.posted, state.disk))
            at = state.clock + (name + 1) * HOUR
            yield f"A posts letter {name}", self._after(posting, sender, post, at)
        if sender.pending:
            yield "A retransmits", self._after(state, sender, TimerFired(), now + MINUTE)
        for payload in sorted(state.network):
            label, to, event = self._messages[payload]
            end, at = (sender, now) if to == A else (receiver, T0)
            yield label, self._after(state, end, event, at)
        if receiver.unread:
            yield "B reads", self._after(state, receiver, LetterTaken(receiver.unread[0]), T0)
        if state.left.jumps:
            jumped = self._after(_spend(state, "jumps"), receiver, TimerFired(), T0 + 10 * DAY)
            yield "B's clock is ten days ahead for a moment", jumped
        for end in (sender, receiver):
            yield from self._faults(state, end)

    def _faults(self, state: State, end: End) -> Iterator[tuple[str, State]]:
        if state.left.restarts:
            yield from self._started(_spend(state, "restarts"), end.me, end.rows, "restarts")
        if state.left.wipes:
            wiped = _lose_disk(_spend(state, "wipes"), end.me, ())
            if end.me == A and state.backup is not None and state.backup[0] == A:
                wiped = wiped._replace(orphans=len(state.posted))
            yield from self._started(wiped, end.me, (), "is wiped and starts")
        if state.left.restores and state.backup is None and end.rows:
            backup = (end.me, end.rows, state.log if end.me == B else ())
            yield f"{end.me} is backed up", state._replace(backup=backup)
        if state.backup is not None and state.backup[0] == end.me:
            _, saved, log = state.backup
            changed = {**dict(saved), **after_restore(dict(saved))[0]}
            rows = tuple(sorted((key, row) for key, row in changed.items() if row is not None))
            restored = _lose_disk(_spend(state, "restores"), end.me, log)._replace(backup=None)
            yield from self._started(restored, end.me, rows, "is restored and starts")

    def _started(
        self, state: State, me: NodeId, rows: Rows, how: str
    ) -> Iterator[tuple[str, State]]:
        if me == B:
            receiver = self._start(B, state.receiver.seed + 1, rows, T0)
            yield f"B {how}", state._replace(receiver=receiver)
            return
        seed = state.sender.seed + 1 if state.sender else 0
        for name, clock in CLOCKS.items():
            sender = self._start(A, seed, rows, clock)
            yield f"A {how} with {name}", state._replace(sender=sender, clock=clock)

    # --- the real machines ------------------------------------------------------------------------

    def _start(self, me: NodeId, seed: int, rows: Rows, now: Instant) -> End:
        key = (me, seed, rows, now)
        if key not in self._starts:
            self._starts[key] = self._run(me, seed, ((Started(rows), now),)).end
        return self._starts[key]

    def _after(self, state: State, end: End, event: Event, now: Instant) -> State:
        key = event.payload if isinstance(event, PayloadArrived) else repr(event)
        step = end.transitions.get(key)
        if step is None:
            step = end.transitions[key] = self._run(end.me, end.seed, (*end.inputs, (event, now)))
        if step.end is end and step.sent <= state.network and not step.released:
            return state
        return state._replace(
            sender=step.end if end.me == A else state.sender,
            receiver=step.end if end.me == B else state.receiver,
            network=state.network | step.sent if step.sent else state.network,
            log=state.log + step.released,
            readable=state.readable.union(step.released) if step.released else state.readable,
            settled=state.settled | step.settled if step.settled else state.settled,
        )

    def _run(self, me: NodeId, seed: int, inputs: tuple[tuple[Event, Instant], ...]) -> Transition:
        """Give a new machine all inputs since its start, and return what the last one has done."""
        node = LetterNode(me)
        machine = Letters(me, *router_and_cluster(me), seed)
        for event, now in inputs:
            if isinstance(event, Started):
                node.rows = dict(event.rows)
            node.reported.clear()
            offers = node.do(machine.handle(event, now))
        rows = tuple(sorted(node.rows.items()))
        unread = dict(machine.mailbox.unread(INBOX))
        tries = {each.posted.letter.id: min(each.tries, 2) for each in machine.outbox.view()}
        key = (me, seed, inputs[0][1], rows, *tries.items(), machine.outbox._numbering.count)
        end = self._ends.setdefault(key, End(me, seed, inputs, rows, tuple(tries), tuple(unread)))
        messages = [protocols.LETTER.decode(offer.payload) for offer in offers]
        if self._bounds.drops_epochs:
            messages += [replace(each, epoch=0) for each in messages if isinstance(each, Letter)]
        reports = node.reported
        return Transition(
            end,
            frozenset(map(self._register, messages)),
            tuple(unread[e.number].letter.id for e in reports if isinstance(e, LetterArrived)),
            frozenset((e.letter, e.code) for e in reports if isinstance(e, LetterSettled)),
        )

    def _register(self, message: LetterMessage) -> bytes:
        if isinstance(message, Letter):
            source, to = A, B
            what = f"letter {message.id} (number {message.number}, after {message.after}, "
            what += f"epoch {message.epoch})"
        else:
            source, to = B, A
            what = f"the receipt {message.code!r} for letter {message.letter}"
        payload = protocols.LETTER.encode(message)
        arrived = PayloadArrived(PacketId("p"), source, LETTER_PORT, payload, T0, (), ())
        self._messages[payload] = (f"{to} gets {what}", to, arrived)
        return payload


def _spend(state: State, kind: str) -> State:
    return state._replace(left=state.left._replace(**{kind: getattr(state.left, kind) - 1}))


def _lose_disk(state: State, me: NodeId, log: tuple[str, ...]) -> State:
    return state._replace(disk=state.disk + 1) if me == A else state._replace(log=log)
