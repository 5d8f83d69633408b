"""Root finding for the instants at which contacts start and end, called edges.

A link is possible while its margin (see `visibility.py`) is non-negative. The margin is sampled at
every knot (sample time) of the trajectory to bracket its sign changes, and each bracket, or span,
is then bisected to a microsecond. Where samples of equal sign could hide a peak or a dip, a
golden-section search looks for it, so that contacts and gaps shorter than a step are found too.
"""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.visibility import LinkConstraints, Scene, dot, elevation_margin, margin_at

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]
ByteArray: TypeAlias = NDArray[np.int8]

_EDGE_NS = 1_000
"""Bracket width at which bisection stops, far below the millisecond precision of contact plans."""

_GOLDEN = (math.sqrt(5) - 1) / 2
"""The factor, about 0.618, by which each step of a golden-section search shrinks its bracket."""

_PEAK_STEPS = 40
"""Number of golden-section steps. They shrink a 60 s bracket to 60 s * 0.618^40 = 0.3 us."""

_KNOTS_MAX = 1 << 20
"""Upper bound on the number of samples skipped at once, which keeps the conversion to int safe."""


class SitePairs(NamedTuple):
    """Pairs of sites as parallel arrays: the indices a < b, and the kind of link between them.

    `kind` is `IN_PLANE`, `CROSS` or `GROUND`, from `visibility.py`.
    """

    a: IntArray
    b: IntArray
    kind: ByteArray


class ContactEdges(NamedTuple):
    """The instants at which links become possible or impossible, in the order they were found.

    The first four arrays have one entry per change, and the last two have one entry per pair of
    sites.
    """

    pair: IntArray
    """The index of the pair whose visibility changes."""
    low: IntArray
    """The last instant known to be before the change."""
    high: IntArray
    """The first instant known to be after the change."""
    rising: ByteArray
    """1 if the link becomes possible, and 0 if it becomes impossible."""
    open_first: ByteArray
    """Whether each pair can link at the first sample time of the scene."""
    open_last: ByteArray
    """Whether each pair can link at the last sample time of the scene."""


@inner
def _margin(
    scene: Scene, limits: LinkConstraints, site_pairs: SitePairs, pair: int, at: int
) -> float:
    """Return the link margin of the pair with index `pair` at the instant `at`."""
    k = (at - scene.first) // scene.step_ns
    u = (at - scene.first - k * scene.step_ns) / scene.step_ns
    if k == scene.positions.shape[0] - 1:
        k = k - 1
        u = 1.0
    return margin_at(scene, limits, _ends(site_pairs, pair), site_pairs.kind[pair], (k, u))


@part
def _ends(site_pairs: SitePairs, pair: int) -> tuple[int, int]:
    return site_pairs.a[pair], site_pairs.b[pair]


@inner
def _peak(
    scene: Scene,
    limits: LinkConstraints,
    site_pairs: SitePairs,
    pair: int,
    span: tuple[int, int],
    sign: float,
) -> int:
    """Return the instant in `span` at which `sign * margin` peaks, by golden-section search."""
    low, high = span
    for _ in range(_PEAK_STEPS):
        step = int((high - low) * _GOLDEN)
        left = high - step
        right = low + step
        at_left = sign * _margin(scene, limits, site_pairs, pair, left)
        if at_left >= sign * _margin(scene, limits, site_pairs, pair, right):
            high = right
        else:
            low = left
    return (low + high) // 2


@inner
def _narrow(
    scene: Scene,
    limits: LinkConstraints,
    site_pairs: SitePairs,
    pair: int,
    span: tuple[int, int],
    rising: bool,
) -> tuple[int, int]:
    """Bisect a time span in which a pair's margin changes sign once, down to `_EDGE_NS`."""
    low, high = span
    while high - low > _EDGE_NS:
        middle = (low + high) // 2
        if (_margin(scene, limits, site_pairs, pair, middle) >= 0.0) == rising:
            high = middle
        else:
            low = middle
    return low, high


@inner
def _bends(before: float, at: float, after: float) -> bool:
    """Return whether a function could reach 0 near the middle one of three consecutive samples.

    The middle sample must be a negative local maximum. To look for a dip, pass negated samples.
    """
    if not (at < 0.0 and at >= before and at >= after):
        return False
    # Within half a step, the margin cannot rise by more than it changed in an adjacent step.
    return at + max(at - before, at - after) >= 0.0 and before > -math.inf and after > -math.inf


@part
def _none() -> int:
    """Return 0 as an int64, for use as the initial row count.

    A literal 0 has a type of its own in Numba, so functions that receive it would be compiled
    twice.
    """
    return int(np.int64(0))


@kernel
def laser_edge_spans(scene: Scene, limits: LinkConstraints, site_pairs: SitePairs) -> IntArray:
    """Bracket every instant at which a laser link becomes possible or impossible.

    The outer loop runs over sample times, so that the positions at each stay in the CPU cache.

    Returns:
        An array of shape (brackets, 4), with rows (pair index, start ns, end ns, 1 if rising).
    """
    pairs = site_pairs.a.size
    count = _none()
    spans = np.empty((4 * pairs, 4), np.int64)
    samples = np.full((3, pairs), -math.inf)
    for k in range(scene.positions.shape[0]):
        spans = _with_room(spans, count, 2 * pairs)
        count = _scan_knot(scene, limits, site_pairs, k, samples, spans, count)
    return spans[:count]


@kernel
def ground_edge_spans(scene: Scene, limits: LinkConstraints, site_pairs: SitePairs) -> IntArray:
    """Bracket every instant at which a satellite rises or sets at a station, one pair at a time.

    Returns:
        An array of shape (brackets, 4), with rows (pair index, start ns, end ns, 1 if rising).
    """
    knots = scene.positions.shape[0]
    count = _none()
    spans = np.empty((1024 + 2 * knots, 4), np.int64)
    for pair in range(site_pairs.a.size):
        spans = _with_room(spans, count, 2 * knots)
        count = _scan_pair(scene, limits, site_pairs, pair, spans, count)
    return spans[:count]


@kernel
def _with_room(spans: IntArray, count: int, more: int) -> IntArray:
    """Return `spans`, or a larger copy, with space for `more` rows after the first `count`."""
    if count + more <= spans.shape[0]:
        return spans
    larger = np.empty((2 * spans.shape[0] + more, 4), np.int64)
    for row in range(count):  # a slice assignment takes Numba 8 s longer to compile
        for column in range(4):
            larger[row, column] = spans[row, column]
    return larger


@inner
def _scan_knot(
    scene: Scene,
    limits: LinkConstraints,
    site_pairs: SitePairs,
    k: int,
    samples: FloatArray,
    spans: IntArray,
    count: int,
) -> int:
    """Append the brackets of all laser pairs that end at sample `k`, and return the new row count.

    `samples`, of shape (3, pairs), is a ring buffer of the margins at the last three sample times.
    """
    for pair in range(site_pairs.a.size):
        now = margin_at(scene, limits, _ends(site_pairs, pair), site_pairs.kind[pair], (k, 0.0))
        samples[k % 3, pair] = now
        past = samples[(k + 1) % 3, pair], samples[(k + 2) % 3, pair]
        count = _add(scene, limits, site_pairs, (pair, k), (*past, now), spans, count)
    return count


@inner
def _scan_pair(
    scene: Scene,
    limits: LinkConstraints,
    site_pairs: SitePairs,
    pair: int,
    spans: IntArray,
    count: int,
) -> int:
    """Append the brackets of one satellite over one station, and return the new row count.

    Samples are skipped while the satellite is far below the horizon, because it cannot rise by more
    than `Scene.pace_km` per step. That saves five samples in six. Nothing is skipped within four
    steps of the horizon, because the peak search spans two steps and paths bulge slightly between
    samples.
    """
    a, b = _ends(site_pairs, pair)
    station = b - (scene.positions.shape[1] - scene.zeniths.shape[1])
    rises = limits.sin_elevation >= 0.0 and limits.ground_range_max_km == math.inf
    steps_a_km = 1.0 / scene.pace_km[a] if rises else 0.0
    k = 0
    before = -math.inf
    at = -math.inf
    while k < scene.positions.shape[0]:
        p = scene.positions[k, a]
        q = scene.positions[k, b]
        up = scene.zeniths[k, station]
        away = (p[0] - q[0], p[1] - q[1], p[2] - q[2])
        below = -dot(away, (up[0], up[1], up[2])) * steps_a_km
        if below > 4.0:
            before = -math.inf
            at = -math.inf
            k = k + int(min(below, _KNOTS_MAX)) - 2
            continue
        now = elevation_margin(limits, away, (up[0], up[1], up[2]))
        now = now if math.isfinite(now) else -math.inf
        count = _add(scene, limits, site_pairs, (pair, k), (before, at, now), spans, count)
        before = at
        at = now
        k = k + 1
    return count


@part
def _add(
    scene: Scene,
    limits: LinkConstraints,
    site_pairs: SitePairs,
    where: tuple[int, int],
    margins: tuple[float, float, float],
    spans: IntArray,
    count: int,
) -> int:
    """Append up to two brackets for one pair at one sample time, and return the new row count.

    `where` is (pair index, sample index), and `margins` holds the margins at the last three
    samples. A bracket is a row (pair, start, end, rising) within which the margin changes sign
    once.
    """
    (pair, k) = where
    (before, at, now) = margins
    here = scene.first + k * scene.step_ns
    if k > 0 and (at >= 0.0) != (now >= 0.0):
        _note(spans, count, pair, (here - scene.step_ns, here), now >= 0.0)
        count += 1
    sign = -1.0 if at >= 0.0 else 1.0
    if _bends(sign * before, sign * at, sign * now):
        span = (here - 2 * scene.step_ns, here)
        peak = _peak(scene, limits, site_pairs, pair, span, sign)
        if sign * _margin(scene, limits, site_pairs, pair, peak) >= 0.0:
            _note(spans, count, pair, (span[0], peak), sign > 0)
            _note(spans, count + 1, pair, (peak, span[1]), sign < 0)
            count += 2
    return count


@part
def _note(spans: IntArray, row: int, pair: int, span: tuple[int, int], rising: bool) -> None:
    spans[row, 0] = pair
    spans[row, 1] = span[0]
    spans[row, 2] = span[1]
    spans[row, 3] = rising


@kernel
def margins(scene: Scene, limits: LinkConstraints, site_pairs: SitePairs, at: int) -> FloatArray:
    """Return each pair's link margin at an instant, which is non-negative if a link is possible."""
    values = np.empty(site_pairs.a.size)
    for pair in range(site_pairs.a.size):
        values[pair] = _margin(scene, limits, site_pairs, pair, at)
    return values


@kernel
def find_edges(
    scene: Scene, limits: LinkConstraints, site_pairs: SitePairs, spans: IntArray
) -> ContactEdges:
    """Bisect each bracket in `spans` to find the instant at which a link starts or ends.

    `spans` comes from `laser_edge_spans` or `ground_edge_spans`.
    """
    n = site_pairs.a.size
    last = scene.positions.shape[0] - 1
    open_first = np.empty(n, dtype=np.int8)
    open_last = np.empty(n, dtype=np.int8)
    for pair in range(n):
        ends = _ends(site_pairs, pair)
        kind = site_pairs.kind[pair]
        open_first[pair] = margin_at(scene, limits, ends, kind, (0, 0.0)) >= 0.0
        open_last[pair] = margin_at(scene, limits, ends, kind, (last, 0.0)) >= 0.0
    edges = ContactEdges(
        spans[:, 0].copy(),
        spans[:, 1].copy(),
        spans[:, 2].copy(),
        spans[:, 3].astype(np.int8),
        open_first,
        open_last,
    )
    for row in range(edges.pair.size):
        span = (edges.low[row], edges.high[row])
        rising = edges.rising[row] != 0
        span = _narrow(scene, limits, site_pairs, edges.pair[row], span, rising)
        edges.low[row], edges.high[row] = span
    return edges
