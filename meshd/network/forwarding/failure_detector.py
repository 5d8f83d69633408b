"""Heartbeat-based failure detection for links.

An idle link is probed with heartbeats, and is declared dead if it stays silent.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from meshd.cluster.local_health import LocalHealth
from meshd.network.forwarding.liveness import Liveness
from protocols.types import SECOND, Duration, Instant, LinkId

HEARTBEAT_NS = SECOND
"""Time without any received frame after which a link is probed with heartbeats.

The link is declared dead after twice this time plus a round trip, which is therefore how long it
takes to detect a stopped process or a cut link.
"""

HEARTBEATS = 5
"""Number of unanswered heartbeats after which a link is declared dead.

At a frame loss rate of 1%, all five exchanges fail by chance in one of 3e8 idle periods.
"""

_ASLEEP_SHARE = 10
"""Divisor of the heartbeat interval that gives the threshold for detecting a local stall.

If a timer fires more than a tenth of the interval late, the node is assumed to have been unable to
receive, and the delay does not count as silence of its neighbours.
"""

_TURNS_OF_AN_ANSWER = 10
"""Number of event loop iterations that a neighbour is assumed to need to answer a heartbeat.

This node's own timer lateness is multiplied by it to estimate how much extra time an equally
overloaded neighbour needs.
"""

_SLACK_BEATS_MAX = 8
"""Maximum extension of the silence timeout after a late timer, in heartbeat intervals."""

_SLOW_BEATS = 10
"""Time for which the silence timeout stays extended after a late timer, in heartbeat intervals."""

_DELAYS_MAX = 8
"""Number of recent samples whose minimum is taken as the delay of a link."""

_BUSY_SAMPLES = _DELAYS_MAX // 2
"""Number of heartbeats that correct the rough delay of a handshake even on a busy link.

They do not fill the window of samples, so a queue that holds them up is not reported as a delay.
"""

_PROBE_BEATS = 5
"""Minimum spacing, in heartbeat intervals, of delay probes from the end that was dialled."""

DELAY_STEP_NS = SECOND // 1_000
"""Smallest change in a link's measured delay that is reported to routing.

The change must also be at least a third of the previous delay. Smaller changes are ignored because
each report has to be gossiped to every node.
"""


class HandshakeResult(NamedTuple):
    """The properties of a newly established link that determine its failure detection timeouts."""

    dialled: bool
    """Whether this node is the end that dialled."""
    delay_ns: Duration
    """One-way delay of the link, as half the round-trip time of the handshake."""
    queue_ns: Duration = 0
    """Worst-case queueing delay: the time to drain full send queues at the contact's data rate."""
    is_rough: bool = False
    """Whether `delay_ns` includes the time that two daemons needed for the handshake."""


@dataclass(slots=True)
class _Watch:
    """The failure detector's state for one link."""

    heard_at: Instant
    quiet_ns: Duration
    """Length of silence after which the first heartbeat is sent."""
    delay_ns: Duration
    """One-way delay: first from the handshake, then the minimum of recent heartbeat samples."""
    queue_ns: Duration
    """Longest time that a heartbeat and its reply may wait behind other frames."""
    multiplier: int = 1
    """Factor by which overload stretches the heartbeats. It never falls during a silence."""
    is_probed: bool = False
    """Whether a heartbeat has become due since the latest frame."""
    probe_at: Instant = 0
    """Earliest time at which the end that normally only answers heartbeats may send a
    delay probe.
    """
    delays: deque[Duration] = field(default_factory=lambda: deque(maxlen=_DELAYS_MAX))
    samples_left: int = 0
    """Number of heartbeats that are still to be sent even if the link is busy."""
    sample_at: Instant = 0
    """Earliest time of the next of those heartbeats."""


class FailureDetector:
    """Times the heartbeats of links for a `Liveness` detector. Any frame is a sign of life.

    Timeouts adapt to local health, as in Lifeguard. If this node's timer fires late, the node was
    suspended or is overloaded: it does not count that time as silence, and extends the timeouts of
    all links for a while. Timeouts also grow with the recent response times of neighbours. Under
    lasting overload, heartbeats become rarer too: a healthy neighbour then sends its own. A
    heartbeat interval (`beat_ns`) of 0 disables detection.
    """

    def __init__(self, beat_ns: Duration, local_health: LocalHealth) -> None:
        self._heartbeat_ns = beat_ns
        self._local_health = local_health
        self._watches: dict[LinkId, _Watch] = {}
        self._liveness = Liveness[LinkId](HEARTBEATS)
        self._slack_ns: Duration = 0
        self._slow_until: Instant = 0
        self._deadline: Instant | None = None

    def begin(self, link: LinkId, now: Instant, handshake: HandshakeResult) -> None:
        """Start monitoring a link whose handshake has completed.

        The end that dialled has the shorter idle timeout, so normally only that end sends
        heartbeats. One exchange proves liveness to both ends. A rough delay is also sampled while
        the link is busy, because routes would otherwise avoid the link until it falls silent.
        """
        if self._heartbeat_ns:
            quiet_ns = self._heartbeat_ns if handshake.dialled else self._heartbeat_ns * 5 // 4
            watch = _Watch(now, quiet_ns, handshake.delay_ns, handshake.queue_ns)
            watch.samples_left = _BUSY_SAMPLES if handshake.is_rough else 0
            self._watches[link] = watch
            self._liveness.on_heard(link)
            self._set_deadline()

    def end(self, link: LinkId) -> None:
        """Stop monitoring a link."""
        if self._watches.pop(link, None) is not None:
            self._liveness.retain(self._watches)
            self._set_deadline()

    def allow_queue(self, link: LinkId, queue_ns: Duration) -> None:
        """Replace the time for which a link's heartbeats may wait behind other frames."""
        if link in self._watches:
            self._watches[link].queue_ns = queue_ns
            self._set_deadline()

    def on_frame(self, link: LinkId, now: Instant) -> None:
        """Record that a frame was received on a link, which resets the link's silence timer.

        The detector's deadline is not recomputed, as that would be too costly per frame. The timer
        may therefore fire with nothing to do.
        """
        watch = self._watches.get(link)
        if watch is not None:
            watch.heard_at = now
            if watch.is_probed:
                watch.is_probed = False
                self._liveness.on_heard(link)
            if watch.multiplier > self._local_health.multiplier and self._deadline is not None:
                watch.multiplier = self._local_health.multiplier
                self._deadline = min(self._deadline, self._next_at(link))

    def postpone(self, now: Instant) -> None:
        """Move the timer back after a received heartbeat, so that it does not fire in vain.

        A deadline that has passed stays, because its lateness reveals a stall of this node.
        """
        if self._deadline is not None and now < self._deadline:
            self._deadline = max(self._deadline, min(map(self._next_at, self._watches)))

    def on_heartbeat_reply(self, link: LinkId, sent_at: Instant, now: Instant) -> None:
        """Take a delay sample from the reply to a heartbeat that was sent at `sent_at`.

        An overloaded node would measure its own queue, and gossip each change of it to all nodes.
        """
        watch = self._watches.get(link)
        if watch is not None and self._local_health.multiplier == 1:
            watch.delays.append(max(0, now - sent_at) // 2)
            watch.delay_ns = min(watch.delays)

    def delay_ns(self, link: LinkId) -> Duration | None:
        """Return a link's one-way delay as the minimum of recent samples, or None without
        samples.
        """
        watch = self._watches.get(link)
        return watch.delay_ns if watch is not None and watch.delays else None

    def changed_delay_ns(self, link: LinkId, known_ns: Duration) -> Duration | None:
        """Return a link's measured delay if it differs significantly from `known_ns`, else None.

        A decrease is reported at once. An increase may be transient load, so it is reported only if
        a full window of samples confirms it.
        """
        delay_ns = self.delay_ns(link)
        if delay_ns is None or abs(delay_ns - known_ns) < max(DELAY_STEP_NS, known_ns // 3):
            return None
        has_lasted = len(self._watches[link].delays) == _DELAYS_MAX
        return delay_ns if delay_ns < known_ns or has_lasted else None

    def take_probe(self, link: LinkId, now: Instant) -> bool:
        """Return whether to send a heartbeat of our own along with a heartbeat reply.

        The end that was dialled rarely initiates heartbeats, so it needs these probes to measure
        the delay. Returning True starts the wait until the next probe.
        """
        watch = self._watches.get(link)
        if watch is None or watch.quiet_ns == self._heartbeat_ns or now < watch.probe_at:
            return False
        watch.probe_at = now + _PROBE_BEATS * self._heartbeat_ns
        return True

    def next_deadline(self) -> Instant | None:
        return self._deadline

    def poll(self, now: Instant) -> tuple[list[LinkId], list[LinkId]]:
        """Process expired timers and return (links to send a heartbeat on, links declared dead)."""
        if self._deadline is None or self._deadline > now:
            return [], []
        self._count_lateness(now - self._deadline, now)
        heartbeats: list[LinkId] = []
        silent: list[LinkId] = []
        for link, watch in self._watches.items():
            if watch.multiplier < self._local_health.multiplier:
                watch.multiplier = self._local_health.multiplier
            if self._next_at(link) > now:
                if watch.samples_left and now >= watch.sample_at:
                    watch.samples_left -= 1
                    watch.sample_at = now + self._heartbeat_ns // 2
                    heartbeats.append(link)
                continue
            watch.is_probed = True
            if self._liveness.on_heartbeat_due(link):
                silent.append(link)
            else:
                heartbeats.append(link)
        self._set_deadline()
        return heartbeats, silent

    def _count_lateness(self, late_ns: Duration, now: Instant) -> None:
        """Extend the silence timeouts because this node's own timer fired `late_ns` late."""
        slack_ns = min(_TURNS_OF_AN_ANSWER * late_ns, _SLACK_BEATS_MAX * self._heartbeat_ns)
        if slack_ns >= self._slack_ns or now >= self._slow_until:
            self._slack_ns = slack_ns
            self._slow_until = now + _SLOW_BEATS * self._heartbeat_ns
        if late_ns * _ASLEEP_SHARE <= self._heartbeat_ns:
            return
        for watch in self._watches.values():
            watch.heard_at += late_ns

    def _next_at(self, link: LinkId) -> Instant:
        """Return when a link's next heartbeat is due or, after the last one, when it is declared
        dead.
        """
        watch = self._watches[link]
        round_ns = 2 * watch.delay_ns + watch.queue_ns
        slack_ns = max(self._slack_ns, self._local_health.near_ns)
        quiet_ns = watch.multiplier * watch.quiet_ns
        patience_ns = 2 * watch.multiplier * self._heartbeat_ns + round_ns + slack_ns - quiet_ns
        waited_ns = self._liveness.unanswered(link) * patience_ns // HEARTBEATS
        return watch.heard_at + quiet_ns + waited_ns

    def _set_deadline(self) -> None:
        self._deadline = min(map(self._next_at, self._watches), default=None)
