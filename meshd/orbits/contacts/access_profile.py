"""A statistical model of the delay, loss and data rate of a user terminal's access link.

An `AccessProfile` holds the parameters, which `meshsim validate --fit` estimates from measured
round-trip times. An `AccessLink` is one seeded realisation of a profile. The extra round-trip time
is the sum of four parts:

    floor + slot delay (new every 15 s) + queueing delay (new every 100 ms) + spike at a slot's edge

The two random parts have Weibull distributions, given by their median and 95th percentile. That
family starts at zero, and includes the exponential waiting time of an M/M/1 queue.

The data rate is a share of the link's peak rate: the product of a log-normal factor for each slot,
another for each 100 ms, and a dip at the slot's edge.
"""

import hashlib
import math
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
import numpy as np
from msgspec import Meta

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.faults import keyed
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

STARLINK_SLOT_NS = 15 * SECOND
"""Interval at which Starlink reassigns its terminals to satellites."""

STARLINK_PHASE_NS = 12 * SECOND
"""Offset of slot boundaries from the start of a UTC minute.

Starlink reassigns its terminals at seconds 12, 27, 42 and 57 of each minute.
"""

TICK_NS = 100 * MILLISECOND
"""Time for which the queueing delay stays constant.

Sampling by time instead of by packet makes the delay independent of how many packets are sent.
"""

SPREAD_MAX = 20.0
"""Largest ratio of a 95th percentile to its median. It bounds the rarest delays."""

DELAY_MS_MAX = 10_000
"""Largest value of any delay in an access profile."""

RANGED = ("p5", "p50", "p95")
"""The percentiles of the round-trip time for which a profile can record a range between sites."""

RATE_DROP_MAX = 0.99
"""Largest fraction of its peak rate that an access link lacks, so that its queue always drains."""

Delay: TypeAlias = Annotated[float, Meta(ge=0, le=DELAY_MS_MAX)]
Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
RateDrop: TypeAlias = Annotated[float, Meta(ge=0, le=RATE_DROP_MAX)]
Sigma: TypeAlias = Annotated[float, Meta(ge=0, le=10)]
Ratio: TypeAlias = Annotated[float, Meta(ge=0, le=1e6)]


class AccessProfile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The parameters of an access link. All delays and losses are those of a round trip."""

    floor_ms: Delay = 0.0
    """Constant delay of radio framing and processing."""
    slot_median_ms: Delay = 0.0
    """Median of the delay that is constant within a 15 s slot, due to its satellite and gateway."""
    slot_p95_ms: Delay = 0.0
    queue_median_ms: Delay = 0.0
    """Median of the time that a packet waits in queues and for a grant to send."""
    queue_p95_ms: Delay = 0.0
    edge_ms: Annotated[float, Meta(ge=0, le=STARLINK_SLOT_NS // MILLISECOND)] = 0.0
    """Length of the edge, which is the beginning of each slot, when the link is reconfigured."""
    edge_spike_ms: Delay = 0.0
    """Extra delay during the edge."""
    edge_loss: Fraction = 0.0
    """Fraction of round trips that are lost during the edge."""
    loss: Fraction = 0.0
    """Fraction of round trips that are lost at other times, apart from outages."""
    outages_per_h: Annotated[float, Meta(ge=0, le=3_600)] = 0.0
    """Rate at which outages begin, as a Poisson process."""
    outage_mean_s: Annotated[float, Meta(ge=0, le=3_600)] = 0.0
    """Mean of the exponentially distributed length of an outage. None lasts over an hour."""
    rate_drop: RateDrop = 0.0
    """Fraction by which the median data rate lies below the link's peak rate."""
    rate_slot_sigma: Sigma = 0.0
    """Standard deviation of the rate's natural logarithm from slot to slot."""
    rate_tick_sigma: Sigma = 0.0
    """Standard deviation of the rate's natural logarithm between the 100 ms ticks of a slot."""
    edge_rate_drop: RateDrop = 0.0
    """Fraction of the rate that is lost during the edge."""
    p5_low: Ratio = 0.0
    """Low end of the ratio of measured to predicted p5 at other sites, or 0 if it is unknown."""
    p5_high: Ratio = 0.0
    p50_low: Ratio = 0.0
    p50_high: Ratio = 0.0
    p95_low: Ratio = 0.0
    p95_high: Ratio = 0.0
    too_fast_share: Fraction = 0.0
    """Fraction of the fitted slots in which a ping beat the light time of the assumed path.

    If it is not 0, that path was wrong, and the delays include its error.
    """

    def __post_init__(self) -> None:
        for part in ("slot", "queue"):
            median = getattr(self, f"{part}_median_ms")
            if not median <= getattr(self, f"{part}_p95_ms") <= SPREAD_MAX * median:
                upper = f"{part}_p95_ms"
                middle = f"{part}_median_ms"
                message = t"{upper:key} must be 1 to {SPREAD_MAX:g} times {middle:key}"
                raise ValueError(keyed(message))
        if (self.edge_spike_ms or self.edge_loss) and not self.edge_ms:
            raise ValueError(keyed(t"<edge_spike_ms> and <edge_loss> need <edge_ms>"))
        if bool(self.outages_per_h) != bool(self.outage_mean_s):
            raise ValueError(keyed(t"give both <outages_per_h> and <outage_mean_s>, or neither"))
        if self.edge_rate_drop and not self.edge_ms:
            raise ValueError(keyed(t"<edge_rate_drop> needs <edge_ms>"))
        for name in RANGED:
            low, high = self.range_of(name, 1.0)
            if low > high or bool(low) != bool(high):
                lower = f"{name}_low"
                upper = f"{name}_high"
                message = t"give both {lower:key} and a {upper:key} that is not below it"
                raise ValueError(keyed(message))

    def range_of(self, percentile: str, predicted_ms: float) -> tuple[float, float]:
        """Return the range that a prediction of one of `RANGED` had between sites, or (0, 0)."""
        low, high = (getattr(self, f"{percentile}_{end}") for end in ("low", "high"))
        return low * predicted_ms, high * predicted_ms

    @property
    def outage_share(self) -> float:
        """The expected fraction of the time that lies in outages, which may overlap."""
        return 1 - math.exp(-self.outages_per_h * self.outage_mean_s * SECOND / HOUR)

    @property
    def mean_loss(self) -> float:
        """The expected fraction of round trips that are lost outside outages."""
        edge_share = self.edge_ms * MILLISECOND / STARLINK_SLOT_NS
        return edge_share * self.edge_loss + (1 - edge_share) * self.loss

    def delays_ms(self, at: IntArray, slot_rank: FloatArray, queue_rank: FloatArray) -> FloatArray:
        """Return the extra round-trip time at each instant, by inverse transform sampling.

        Args:
            slot_rank: A uniform sample from [0, 1) for each instant, which selects the slot delay.
            queue_rank: The same for the queueing delay.
        """
        slot_ms = _weibull(slot_rank, self.slot_median_ms, self.slot_p95_ms)
        queue_ms = _weibull(queue_rank, self.queue_median_ms, self.queue_p95_ms)
        spike_ms = self.edge_spike_ms * is_in_edge(at, self.edge_ms)
        return np.asarray(self.floor_ms + slot_ms + queue_ms + spike_ms)


def is_in_edge(at: IntArray, edge_ms: float) -> np.typing.NDArray[np.bool_]:
    """Return whether each instant lies within `edge_ms` after the start of its slot."""
    return np.asarray((at - STARLINK_PHASE_NS) % STARLINK_SLOT_NS < edge_ms * MILLISECOND)


def slot_number(at: IntArray) -> IntArray:
    """Return the number of the 15 s slot of each instant, counted from 1970."""
    return (at - STARLINK_PHASE_NS) // STARLINK_SLOT_NS


def one_way_loss(loss: FloatArray) -> FloatArray:
    """Return the loss in each direction that gives a round trip the loss `loss`."""
    return np.asarray(1 - np.sqrt(1 - loss))


def _weibull(rank: FloatArray, median: float, p95: float) -> FloatArray:
    """Return the quantiles of the Weibull distribution that has this median and 95th percentile."""
    exponent = math.log(p95 / median, math.log2(20)) if median else 0.0
    return np.asarray(median * (-np.log2(1 - rank)) ** exponent)


class AccessState(NamedTuple):
    """The state of an access link at one instant."""

    delay_ns: Duration
    """Extra time of a round trip."""
    one_way_loss: float
    """Probability that a packet is lost in one direction, apart from outages."""
    is_lost: bool
    """Whether a reliable stream has to retransmit what it sends in this tick."""
    outage_ns: Duration
    """Remaining time of the current outage, or 0 if the link is up."""

    def stream_delay_ns(self, light_ns: Duration, share: float) -> Duration:
        """Return the extra delay of data on a reliable stream, which turns loss into delay.

        The data waits for the end of an outage, and a retransmission takes one more round trip.

        Args:
            light_ns: The one-way light time of the link.
            share: The fraction of the round trip's extra time that this direction bears.
        """
        retransmission_ns = self.delay_ns + 2 * light_ns if self.is_lost else 0
        return self.outage_ns + round(share * (self.delay_ns + retransmission_ns))


class AccessLink:
    """One terminal's realisation of an `AccessProfile`.

    Its state is a function of the seed, the terminal's name and the time. It does not depend on
    earlier queries, so separate processes agree on it.
    """

    def __init__(self, profile: AccessProfile, seed: int, terminal: str = "") -> None:
        self.profile = profile
        self._name = f"{seed}/{terminal}"
        self._slot_begin: Instant | None = None
        self._ticks: list[tuple[int, float, bool, int]] = []
        """The `AccessState` fields for each tick of the slot that `state_at` used last."""

    def ranks(self, at: IntArray) -> tuple[FloatArray, FloatArray]:
        """Return the random numbers for `AccessProfile.delays_ms` at each instant."""
        slot_rank = _uniform(self._key("slot"), slot_number(at))
        return slot_rank, _uniform(self._key("queue"), at // TICK_NS)

    def delays_ms(self, at: IntArray) -> FloatArray:
        """Return the extra time of a round trip that begins at each instant."""
        return self.profile.delays_ms(at, *self.ranks(at))

    def losses(self, at: IntArray) -> FloatArray:
        """Return the probability of losing a round trip at each instant; it is 1 in an outage."""
        return np.where(self._outages_ns(at) > 0, 1.0, self._random_losses(at))

    def rate_shares(self, at: IntArray) -> FloatArray:
        """Return the fraction of its peak rate that the link has at each instant, never 0."""
        profile = self.profile
        by_slot = profile.rate_slot_sigma * self._normal("slot rate", slot_number(at))
        by_tick = profile.rate_tick_sigma * self._normal("tick rate", at // TICK_NS)
        share = np.minimum((1 - profile.rate_drop) * np.exp(by_slot + by_tick), 1)
        share *= 1 - profile.edge_rate_drop * is_in_edge(at, profile.edge_ms)
        return np.asarray(np.maximum(share, 1 - RATE_DROP_MAX))

    def state_at(self, at: Instant) -> AccessState:
        """Return the state in the tick that contains `at`. It is fast if queries are in order."""
        phase = (at - STARLINK_PHASE_NS) % STARLINK_SLOT_NS
        if at - phase != self._slot_begin:
            self._slot_begin = at - phase
            ticks = at - phase + np.arange(0, STARLINK_SLOT_NS, TICK_NS)
            delays_ns = (self.delays_ms(ticks) * MILLISECOND).astype(np.int64)
            losses = self._random_losses(ticks)
            are_lost = _uniform(self._key("loss"), ticks // TICK_NS) < losses
            columns = delays_ns, one_way_loss(losses), are_lost, self._outages_ns(ticks)
            self._ticks = list(zip(*(column.tolist() for column in columns), strict=True))
        delay_ns, loss, is_lost, outage_ns = self._ticks[phase // TICK_NS]
        return AccessState(delay_ns, loss, is_lost, max(0, outage_ns - phase % TICK_NS))

    def _random_losses(self, at: IntArray) -> FloatArray:
        profile = self.profile
        return np.where(is_in_edge(at, profile.edge_ms), profile.edge_loss, profile.loss)

    def _outages_ns(self, at: IntArray) -> IntArray:
        """Return the remaining time of the outage at each instant, or 0 where there is none."""
        if not self.profile.outages_per_h:
            return np.zeros(at.size, np.int64)
        hours = np.unique(at // HOUR)
        begins = [np.zeros(1, np.int64)]  # an empty outage, so that one precedes every instant
        ends = [np.zeros(1, np.int64)]
        for hour in np.union1d(hours - 1, hours).tolist():
            generator = np.random.default_rng(self._key(f"outages/{hour}"))
            count = generator.poisson(self.profile.outages_per_h)
            begins.append(hour * HOUR + np.sort(generator.integers(HOUR, size=count)))
            length_ns = generator.exponential(self.profile.outage_mean_s * SECOND, count)
            ends.append(begins[-1] + np.minimum(length_ns, HOUR).astype(np.int64))
        latest = np.searchsorted(np.concatenate(begins), at, side="right") - 1
        return np.asarray(np.maximum(np.maximum.accumulate(np.concatenate(ends))[latest] - at, 0))

    def _normal(self, stream: str, counters: IntArray) -> FloatArray:
        """Return a standard normal number for each counter, by the Box-Muller transform."""
        radius = np.sqrt(-2 * np.log1p(-_uniform(self._key(f"{stream}/radius"), counters)))
        return np.asarray(radius * np.cos(math.tau * _uniform(self._key(stream), counters)))

    def _key(self, stream: str) -> int:
        digest = hashlib.blake2b(f"{self._name}/{stream}".encode(), digest_size=8).digest()
        return int.from_bytes(digest, "big")


def _uniform(key: int, counters: IntArray) -> FloatArray:
    """Return a number in [0, 1) for each counter: that output of SplitMix64 seeded with `key`."""
    bits = np.uint64(key) + counters.astype(np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return np.asarray(((bits ^ (bits >> np.uint64(31))) >> 11) / 2.0**53)
