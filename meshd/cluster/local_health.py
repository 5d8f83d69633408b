"""Measures how overloaded this node is: its local health, as in Lifeguard (Dadgar et al., 2018).

With many daemons on a laptop, or one on a busy machine, processing delays exceed light time.
`LocalHealth` measures how late timers fire and how late neighbours acknowledge packets. A slow node
lengthens its timeouts and sends less, because retransmissions and frequent load reports would slow
it down further.
"""

from collections import deque

from meshd.base.pauses import STALL_NS
from meshd.base.waits import REAL_TIME, Pace
from meshd.core.disk_monitor import PROMPT_WRITE_NS
from protocols.types import MILLISECOND, SECOND, Duration, Instant, PacketId

WAKES = 8
"""Smoothing of the moving averages of lateness: each new sample has a weight of 1 / WAKES."""

LATE_MAX_NS = SECOND
"""Cap on one sample of timer lateness.

A process that was stopped or suspended once should not count as slow long afterwards.
"""

TURNS = 20
"""Approximate number of event loop iterations for which a multi-hop message waits.

The average timer lateness is multiplied by this to estimate the extra delay of such a message.
"""

HOPS = 8
"""Approximate upper bound on the delay of a multi-hop message, as a multiple of the time that a
neighbour takes to acknowledge a packet. Measured with 72 daemons on one CPU.
"""

NEAR = 3
"""Upper bound on a neighbour's response delay, as a multiple of the average over all neighbours."""

PROMPT_NS = 50 * MILLISECOND
"""Acknowledgement delay, beyond light time, that counts as normal rather than late."""

ANSWER_MAX_NS = 4 * SECOND
"""Cap on one sample of a neighbour's lateness in acknowledging a packet."""

YIELD = 5
"""Delay of low-priority messages as a multiple of `slack_ns`, to make room for urgent ones."""

LATE_STEP_NS = 50 * MILLISECOND
"""Sustained lateness of timers, in real time, for each unit of the local health multiplier."""

LATE_TIMERS = 3
"""Number of the last `WAKES` timers that must be late. A pause or a clock step delays only one."""

MULTIPLIER_MAX = 32
"""Largest factor by which an overloaded node stretches its timeouts."""

HALF_LIFE_NS = 20 * SECOND
"""Real time after which a multiplier that no late timers have confirmed is halved.

Backing off relieves the node, so a multiplier that fell at once would bring the overload back.
"""

ALLOWANCE_NS = 10 * SECOND
"""Real time that each further unit of the multiplier adds to a long timeout or a lifetime."""


class LocalHealth:
    """Moving averages of how late this node's timers fire and its neighbours respond.

    All state machines of a node share one instance and use it to lengthen their timeouts.

    Args:
        pace: The pace of the node's clock.
    """

    def __init__(self, pace: Pace = REAL_TIME) -> None:
        self._clock_pace = pace
        self.multiplier = 1
        """Lifeguard's local health multiplier, which is 1 unless this node's timers stay late.

        Late answers do not raise it, because a slow link or a failing peer causes those too.
        """
        self.pace = pace
        """The clock's pace times `multiplier`, for timeouts whose expiry adds work.

        It must not stretch an interval on which another node relies, as that node may be healthy.
        """
        self.allowance_ns: Duration = 0
        """Time that overload adds to waits which are too long to be multiplied."""
        self._late_steps: deque[int] = deque(maxlen=WAKES)
        self._confirmed_at: Instant = 0
        self._late_ns: Duration = 0
        self._answered_ns: Duration = 0
        self.slack_ns: Duration = 0
        """Extra one-way delay, beyond light time, to allow for a message to any node.

        It is 0 on a healthy node and at most 32 s.
        """
        self.stalled_at: Instant = 0
        """The end of the latest pause of this node, or the latest forward step of its clock.

        The two look alike: much time has passed in which the node could not hear anyone.
        """
        self.held_payloads: dict[PacketId, Instant] = {}
        """The time since which each payload has waited for a commit, oldest first."""
        self._released_late_at: Instant = 0

    def on_payload_released(self, packet: PacketId, now: Instant) -> None:
        """Record that a payload is offered, which may have waited for a commit."""
        if now - self.held_payloads.pop(packet, now) > self._clock_pace.stretch(PROMPT_WRITE_NS):
            self._released_late_at = now

    def commit_late_at(self, now: Instant) -> Instant:
        """Return the latest time at which a payload was held up by a slow commit, or 0.

        Unlike an announcement of slow commits, this shows the very first of them.
        """
        held_ns = now - next(iter(self.held_payloads.values()), now)
        is_late = held_ns > self._clock_pace.stretch(PROMPT_WRITE_NS)
        return now if is_late else self._released_late_at

    def on_timer(self, due_at: Instant, now: Instant) -> None:
        """Record that the node's earliest timer, which was due at `due_at`, has fired."""
        if now - due_at > STALL_NS + self.slack_ns:
            self.stalled_at = now
        self.on_late_timer(max(0, now - due_at))
        if now - due_at >= LATE_STEP_NS or self._late_steps or self.multiplier > 1:
            self._update_multiplier(now - due_at, now)

    def _update_multiplier(self, late_ns: Duration, now: Instant) -> None:
        """Raise the multiplier to the lateness that several recent timers had, or let it decay."""
        steps = self._late_steps
        steps.append(self._clock_pace.real_ns(late_ns) // LATE_STEP_NS)
        needed = 1
        if steps[-1] > 0 and len(steps) >= LATE_TIMERS:
            needed = min(max(1, sorted(steps)[-LATE_TIMERS]), MULTIPLIER_MAX)
        elif max(steps) <= 0:
            steps.clear()
        halvings = self._clock_pace.real_ns(max(0, now - self._confirmed_at)) // HALF_LIFE_NS
        if halvings or needed >= self.multiplier:
            self.multiplier = max(needed, self.multiplier >> halvings)
            self.pace = self._clock_pace.slowed(self.multiplier)
            self.allowance_ns = self._clock_pace.stretch(ALLOWANCE_NS) * (self.multiplier - 1)
            self._confirmed_at = now

    def on_late_timer(self, late_ns: Duration) -> None:
        """Record that a timer fired `late_ns` after its deadline.

        Each call also decays the average lateness of acknowledgements slightly, because a node that
        sends nothing gets no new samples of it.
        """
        self._answered_ns -= self._answered_ns // (WAKES * WAKES)
        self._late_ns += (min(late_ns, LATE_MAX_NS) - self._late_ns) // WAKES
        self._update_slack()

    def on_late_answer(self, late_ns: Duration) -> None:
        """Record that a neighbour acknowledged a packet `late_ns` later than light time explains.

        A busy event loop serves timers first, so timers alone do not show how long messages wait.
        """
        if late_ns <= PROMPT_NS and not self._answered_ns:
            return
        late_ns = min(max(0, late_ns - PROMPT_NS), ANSWER_MAX_NS)
        self._answered_ns += (late_ns - self._answered_ns) // WAKES
        self._update_slack()

    def _update_slack(self) -> None:
        self.slack_ns = max(TURNS * self._late_ns, HOPS * self._answered_ns)

    @property
    def is_overloaded(self) -> bool:
        """Whether this node should leave out optional work."""
        return self.multiplier > 1

    @property
    def near_ns(self) -> Duration:
        """Extra time, beyond light time, to allow for a neighbour's response. At most 12 s."""
        return NEAR * self._answered_ns

    def scale_wait(self, wait_ns: Duration, most_ns: Duration) -> Duration:
        """Return how long to defer a low-priority message.

        The delay is `wait_ns` on a healthy node, and grows up to `most_ns` on an overloaded one.
        """
        scaled_ns = YIELD * self.slack_ns
        return wait_ns if scaled_ns <= wait_ns else max(wait_ns, min(scaled_ns, most_ns))
