"""The base class of invariants, and the `Violation` that is raised when one does not hold."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, TypeAlias

import msgspec

from meshd.core import Effect, Event, SendFrame
from meshd.node.subscribers import Part
from protocols import LinkMessage
from protocols.record import Verifier
from protocols.types import Instant
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.changes import Work
from sim.outcomes.recorder import OutcomeRecorder

Trigger: TypeAlias = Part | type | bytes
"""A reason to run a check: a state machine that has handled the event or one of its signals, the
type of the event or of an effect, the tag of a frame that was received or sent, or `Work`.
"""


class Violation(AssertionError):
    """A failed invariant, which indicates a bug in a node or in the simulator."""

    @property
    def invariant(self) -> str:
        """The name of the violated invariant, which is the message without its details."""
        return str(self).partition(":")[0]


def require(holds: bool, invariant: str, *about: object) -> None:
    """Raise `Violation` unless `holds`, with the invariant's name and the `about` values as
    details.
    """
    if not holds:
        raise Violation(f"{invariant}: {', '.join(map(str, about))}" if about else invariant)


class Step(msgspec.Struct):
    """An event that a node has handled, and the effects that it returned."""

    event: Event
    message: LinkMessage | None
    """The decoded message if the event is a received packet, batch of gossip records or hello."""
    effects: Sequence[Effect]
    results: frozenset[Trigger]
    """The types of the effects and the tags of the sent frames, which save a search of them."""
    sent: Sequence[tuple[SendFrame, LinkMessage]]
    """The frames that carry a packet, an answer to one or a listing, with their messages."""
    parts: int
    """A bit mask of the state machines to read, with the bit `1 << part` for each `Part`."""
    work: Work
    local_time: Instant
    """The time on the node's own clock, which may be skewed."""
    now: Instant
    """The true time, by which the events of different nodes can be compared."""


@dataclass(eq=False)
class Invariant:
    """Base class of a safety property that is checked on a node's events, effects and state.

    A check inspects only the node that handles the event. Subclasses override the hooks they need.
    """

    triggers: ClassVar[tuple[Trigger, ...]] = ()
    """The reasons for which `after_event` is called. If there are none, every event is a reason.

    They must include every machine whose state the check reads without a cause in the event or its
    effects. A check of jobs needs only `Work`, which occurs when a scheduler with work is reached.
    """

    effect_triggers: ClassVar[tuple[type | bytes, ...]] = ()
    """The types of effects and the tags of frames for which `on_effect` is called; () for all."""

    sees_heartbeats: ClassVar[bool] = False
    """Whether a check without triggers also runs when a node has only exchanged heartbeats.

    Those are most events of an idle mesh, and they concern only the links between neighbours.
    """

    reached: Counter[str]
    """Shared coverage counters of the labelled states of interest that the run has reached."""
    verifier: Verifier

    def __post_init__(self) -> None:
        """Create the records that the invariant keeps."""

    def concerns(self, host: Host) -> bool:
        """Return whether `after_event` has anything to check at a host, such as a battery.

        The answer holds until the host's configuration changes or it handles one of the checker's
        `SETUP_EVENTS`. Those events are passed to `after_event` whatever the answer is.
        """
        return True

    def after_event(self, host: Host, step: Step) -> None:
        """Check a node after it has handled an event."""

    def audit(self, host: Host, step: Step) -> None:
        """Check a node's state between events. `step` has all machines and jobs, and no effects.

        By default this repeats `after_event` if a state machine or `Work` is among the triggers.
        """
        if any(each is Work or isinstance(each, Part) for each in self.triggers):
            self.after_event(host, step)

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Check an effect as it is executed, when all rows written before it are on disk."""

    def on_killed(self, host: Host) -> None:
        """Update the invariant's records after a node has crashed and lost its in-memory state."""

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        """Update the invariant's records after the disk of a crashed node has lost rows."""

    def on_settled(self) -> None:
        """Judge the invariant's records, when the liveness properties of a run are checked."""

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        """Compare the records with all nodes, once the other liveness properties are checked."""
