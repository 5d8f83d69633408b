"""Estimation of an `AccessProfile` from measured round-trip times (RTTs).

Outages, loss and the edge of the slot are counted directly. The five delay parameters are fitted by
the method of simulated moments: the model is sampled at the times of the real probes, and least
squares matches the quantiles of all RTTs, of the slots' medians, and of the variation within slots.
Only distributions are compared, because a trace does not say which satellite served a slot.
`fit_rate` adds the variation of the data rate, from a trace of the link's capacity.
"""

import math
from collections.abc import Iterator
from statistics import NormalDist
from typing import NamedTuple

import numpy as np
from msgspec.structs import asdict, replace
from scipy.optimize import least_squares

from meshd.orbits.contacts.access_profile import (
    DELAY_MS_MAX,
    RATE_DROP_MAX,
    SPREAD_MAX,
    STARLINK_SLOT_NS,
    TICK_NS,
    AccessLink,
    AccessProfile,
    is_in_edge,
    slot_number,
)
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, SECOND, Duration
from sim.research.round_trips import RoundTrips

FIT_PROBES_MIN = 30
"""Minimum number of answered probes to which a profile is fitted."""

FIT_SLOTS_MIN = 4
"""Minimum number of 15 s slots over which the probes of a fit must be spread."""

SAMPLED_SLOTS = 2_000
"""Number of slots to simulate for a prediction, which gives percentiles to within about 1%."""

SAMPLED_PROBES = 200_000
"""Number of probes beyond which a prediction simulates no further repetitions."""

TOO_FAST_MIN = 0.02
"""Fraction of slots with a ping faster than light from which the assumed path counts as wrong."""

_QUANTILES = (1, 5, 10, 25, 50, 75, 90, 95, 99)
"""The percentiles of all RTTs that a fit matches."""

_SLOT_QUANTILES = (10, 25, 50, 75, 90)
"""The percentiles of the slots' medians that a fit matches."""

_SPREAD_MIN = 1.5
"""Smallest fitted ratio of a 95th percentile to its median. A steadier delay counts as floor."""

_EDGES_MS = range(100, 1_001, 100)
"""The lengths of the slot's edge that a fit tries."""

_SIGNIFICANT = 3.0
"""Number of standard errors by which the edge must differ from the rest of the slot to be kept."""


class Repetitions(NamedTuple):
    """The times of a series of probes, repeated with different random numbers for the model.

    Each array has one element for each probe in each repetition.
    """

    at: IntArray
    geometry_ms: FloatArray
    slot_rank: FloatArray
    queue_rank: FloatArray

    def rtt_ms(self, profile: AccessProfile) -> FloatArray:
        """Return the RTT that geometry and a profile predict for each element."""
        return self.geometry_ms + profile.delays_ms(self.at, self.slot_rank, self.queue_rank)


def repeat_probes(at: IntArray, geometry_ms: FloatArray, seed: int) -> Repetitions:
    """Repeat probes often enough that the percentiles of a prediction hardly depend on the seed."""
    slots = np.unique(slot_number(at)).size
    count = max(1, min(SAMPLED_SLOTS // slots, SAMPLED_PROBES // at.size))
    ranks = [AccessLink(AccessProfile(), seed, str(number)).ranks(at) for number in range(count)]
    slot_rank, queue_rank = np.concatenate(ranks, axis=1)
    return Repetitions(np.tile(at, count), np.tile(geometry_ms, count), slot_rank, queue_rank)


def group_medians(values: FloatArray, group: IntArray, count: int) -> FloatArray:
    """Return the median of `values` in each group from 0 to `count - 1`, ignoring NaNs.

    The median of a group without values is NaN.
    """
    known = ~np.isnan(values)
    ordered = np.append(values[known][np.lexsort((values[known], group[known]))], np.nan)
    sizes = np.bincount(group[known], minlength=count)
    first = np.cumsum(sizes) - sizes
    medians = (ordered[first + (sizes - 1) // 2] + ordered[first + sizes // 2]) / 2
    return np.where(sizes > 0, medians, np.nan)


def above_slot_median(at: IntArray, rtt_ms: FloatArray) -> FloatArray:
    """Return by how much each RTT exceeds the median of its slot."""
    slots, slot = np.unique(slot_number(at), return_inverse=True)
    return np.asarray(rtt_ms - group_medians(rtt_ms, slot, slots.size)[slot])


def fit_access(measured: RoundTrips, geometry_ms: FloatArray, seed: int) -> AccessProfile:
    """Fit a profile to measurements, and round its numbers to three significant digits.

    Args:
        geometry_ms: The light time of each probe's round trip, or NaN if it has no path.

    Raises:
        InputError: "bad-access" if there are too few probes or slots.
    """
    usable = ~np.isnan(measured.rtt_ms + geometry_ms)
    at = measured.sent_at[usable]
    slots = np.unique(slot_number(at)).size
    if at.size < FIT_PROBES_MIN or slots < FIT_SLOTS_MIN:
        needed = f"a fit needs {FIT_PROBES_MIN} round trips in {FIT_SLOTS_MIN} slots of 15 s"
        raise InputError("bad-access", f"{needed}, not {at.size:,} in {slots}: measure for longer")
    counted = _count_losses_and_edge(measured)
    profile = _fit_delays(counted, at, measured.rtt_ms[usable], geometry_ms[usable], seed)
    return rounded(replace(profile, too_fast_share=too_fast_share(measured, geometry_ms)))


def rounded(profile: AccessProfile) -> AccessProfile:
    """Return a profile with its numbers rounded to three significant digits."""
    return AccessProfile(**{key: float(f"{value:.3g}") for key, value in asdict(profile).items()})


def too_fast_share(measured: RoundTrips, geometry_ms: FloatArray) -> float:
    """Return the fraction of slots in which a ping beat the light time; 0 below `TOO_FAST_MIN`."""
    slot = slot_number(measured.sent_at)
    spare_ms = measured.least_ms - geometry_ms
    share = np.unique(slot[spare_ms < 0]).size / np.unique(slot[~np.isnan(spare_ms)]).size
    return share if share >= TOO_FAST_MIN else 0.0


def fit_rate(
    profile: AccessProfile, rates_bps: FloatArray, step_ns: Duration
) -> tuple[AccessProfile, float]:
    """Add the variation of the data rate to a profile, from a link's capacity in equal time steps.

    Such a trace has no clock, so slots are taken to begin where the rate dips every 15 s. Only
    whole slots count. The variation within slots is matched at its 5th and 95th percentiles.

    Returns:
        The profile, and the trace's peak rate in bit/s: the 99th percentile of its 100 ms ticks.

    Raises:
        InputError: "bad-access" if the trace has too few slots in which data flows.
    """
    slot_ms = STARLINK_SLOT_NS // MILLISECOND
    tick_ms = TICK_NS // MILLISECOND
    each_ms = rates_bps[np.arange(0, rates_bps.size * step_ns, MILLISECOND) // step_ns]
    folded = each_ms[: each_ms.size // slot_ms * slot_ms].reshape(-1, slot_ms).sum(axis=0)
    begin = int(
        np.convolve(np.append(folded, folded[:tick_ms]), np.ones(tick_ms), "valid").argmin()
    )
    whole = each_ms[begin:][: (each_ms.size - begin) // slot_ms * slot_ms]
    ticks = whole.reshape(-1, slot_ms // tick_ms, tick_ms).mean(axis=2)
    ticks = ticks[np.median(ticks, axis=1) > 0]
    if len(ticks) < FIT_SLOTS_MIN:
        needed = f"a fit of the rate needs {FIT_SLOTS_MIN} whole slots of 15 s in which data flows"
        raise InputError("bad-access", f"{needed}, not {len(ticks)}: give a longer trace")
    medians = np.median(ticks, axis=1)
    within = np.maximum(ticks / medians[:, None], 1 - RATE_DROP_MAX)
    edge = within[:, : math.ceil(profile.edge_ms / tick_ms)]
    peak_bps = float(np.percentile(ticks, 99))
    low, high = np.log(np.percentile(within[:, 1:], (5, 95)))
    profile = replace(
        profile,
        rate_drop=np.clip(1 - np.exp(np.log(medians).mean()) / peak_bps, 0, RATE_DROP_MAX),
        rate_slot_sigma=np.log(medians).std(ddof=1),
        rate_tick_sigma=(high - low) / (2 * NormalDist().inv_cdf(0.95)),
        edge_rate_drop=max(0.0, 1 - edge.mean()) if edge.size else 0.0,
    )
    return rounded(profile), peak_bps


def _count_losses_and_edge(measured: RoundTrips) -> AccessProfile:
    """Return a profile with the measured outages, loss and edge of the slot, but no other delay."""
    begin, end = measured.outages()
    at = measured.sent_at
    is_up = np.searchsorted(begin, at, "right") == np.searchsorted(end, at, "right")
    at = at[is_up]
    loss = np.nan_to_num(measured.loss[is_up])
    edge_ms, spike_ms, is_lossy = _edge(at, measured.rtt_ms[is_up], loss)
    in_edge = is_in_edge(at, edge_ms if is_lossy else 0)
    usual_loss = float(loss[~in_edge].mean())
    edge_loss = float(loss[in_edge].mean()) if is_lossy else usual_loss * bool(edge_ms)
    profile = AccessProfile(
        edge_ms=edge_ms, edge_spike_ms=spike_ms, edge_loss=edge_loss, loss=usual_loss
    )
    if not begin.size:
        return profile
    span_ns = int(np.ptp(measured.sent_at)) + measured.interval_ns - int(measured.gaps_ns().sum())
    outage_ns = int((end - begin).sum())
    rate = begin.size * HOUR / max(span_ns - outage_ns, begin.size * SECOND)
    mean_s = min(outage_ns / begin.size, HOUR) / SECOND
    return replace(profile, outages_per_h=rate, outage_mean_s=mean_s)


def _edge(at: IntArray, rtt_ms: FloatArray, loss: FloatArray) -> tuple[float, float, bool]:
    """Find the length of the edge at which it differs most significantly from the rest of the slot.

    Returns:
        The length in ms or 0 if there is no edge, its extra delay in ms, and whether it has
            more loss.
    """
    above_ms = above_slot_median(at, rtt_ms)
    clipped_ms = np.minimum(above_ms, np.nanpercentile(above_ms, 99))  # one outlier is no edge

    def candidates() -> Iterator[tuple[float, float, float, bool]]:
        yield 0.0, 0.0, 0.0, False
        for edge_ms in _EDGES_MS:
            inside = is_in_edge(at, edge_ms)
            slower = _significance(clipped_ms, inside)
            lossier = _significance(loss, inside) if loss[inside].sum() >= 5 else 0.0
            if slower or lossier:
                spike_ms = np.nanmedian(above_ms[inside]) if slower else 0.0
                limited_ms = float(np.clip(spike_ms, 0, DELAY_MS_MAX))
                yield slower**2 + lossier**2, float(edge_ms), limited_ms, lossier > 0

    return max(candidates())[1:]


def _significance(values: FloatArray, inside: np.typing.NDArray[np.bool_]) -> float:
    """Return the z-score by which the mean inside exceeds the mean outside, or 0 if it is low."""
    known = ~np.isnan(values)
    own = values[known & inside]
    rest = values[known & ~inside]
    if min(own.size, rest.size) < 5 or not (spread := values[known].std()):
        return 0.0
    score = float((own.mean() - rest.mean()) / spread / np.sqrt(1 / own.size + 1 / rest.size))
    return score if score > _SIGNIFICANT else 0.0


def _fit_delays(
    counted: AccessProfile, at: IntArray, rtt_ms: FloatArray, geometry_ms: FloatArray, seed: int
) -> AccessProfile:
    """Add the floor, the slot delay and the queueing delay to a profile."""
    slots, slot = np.unique(slot_number(at), return_inverse=True)
    # Thin out dense probes, so that many slots can be simulated: their medians need only a few.
    kept = slice(None, None, max(1, min(at.size // slots.size // 25, at.size // FIT_PROBES_MIN)))
    repeated = repeat_probes(at[kept], geometry_ms[kept], seed)
    count = repeated.at.size // at[kept].size
    repeated_slot = (slot[kept] + slots.size * np.arange(count)[:, None]).ravel()

    def profile_of(x: FloatArray) -> AccessProfile:
        floor, slot_median, slot_spread, queue_median, queue_spread = x.tolist()
        return replace(
            counted,
            floor_ms=floor,
            slot_median_ms=slot_median,
            slot_p95_ms=slot_median * slot_spread,
            queue_median_ms=queue_median,
            queue_p95_ms=queue_median * queue_spread,
        )

    wanted = _moments(rtt_ms, rtt_ms[kept], slot[kept])

    def errors(x: FloatArray) -> FloatArray:
        model_ms = repeated.rtt_ms(profile_of(x))
        return _moments(model_ms, model_ms, repeated_slot) - wanted

    spread_max = 0.95 * SPREAD_MAX  # leaves room for rounding
    median_max = DELAY_MS_MAX / SPREAD_MAX
    low = np.array([0, 0, _SPREAD_MIN, 0, _SPREAD_MIN])
    high = np.array([DELAY_MS_MAX, median_max, spread_max, median_max, spread_max])
    least_ms, middle_ms = np.percentile(rtt_ms, (1, 50))
    part_ms = (middle_ms - least_ms) / 2
    guess = np.array([least_ms - np.median(geometry_ms), part_ms, 3, part_ms, 3])
    start = np.clip(guess, low + 0.1, high)
    best = least_squares(errors, start, bounds=(low, high), diff_step=1e-2, ftol=1e-3, max_nfev=30)
    return profile_of(best.x.round(2))


def _moments(every_ms: FloatArray, thinned_ms: FloatArray, slot: IntArray) -> FloatArray:
    """Return the statistics that a fit matches, as logarithms so that errors are relative.

    Args:
        every_ms: All RTTs.
        thinned_ms: The RTTs from which the statistics of slots are computed.
        slot: The slot of each of `thinned_ms`, counted from 0.
    """
    medians_ms = group_medians(thinned_ms, slot, int(slot.max()) + 1)
    within_ms = np.abs(np.percentile(thinned_ms - medians_ms[slot], (10, 90)))
    parts = (
        np.percentile(every_ms, _QUANTILES),
        np.nanpercentile(medians_ms, _SLOT_QUANTILES),
        within_ms + 10,  # a relative error matters less in a variation of a few milliseconds
    )
    return np.asarray(np.log(np.concatenate(parts) + 1e-3))
