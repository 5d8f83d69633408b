"""Where margins change sign: scanned from knot to knot, then bisected to a microsecond.

Between samples of one sign a peak or a dip is searched for: so short passes count too.
"""

from __future__ import annotations

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.kernels import inner, kernel, part
from meshd.kernels.visibility import LinkConstraints, Scene, dot, elevation_margin, margin_at

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]
ByteArray: TypeAlias = NDArray[np.int8]

_EDGE_NS = 1_000  # a bracket this narrow is an edge, far inside the millisecond promised
_GOLDEN = (math.sqrt(5) - 1) / 2
_PEAK_STEPS = 40  # 60 s x 0.618^40 = 0.3 us
_KNOTS_MAX = 1 << 20


class SitePairs(NamedTuple):
    """Pairs of sites as columns: a < b, and the kind of each (`visibility.CROSS`...)."""

    a: IntArray
    b: IntArray
    kind: ByteArray


class ContactEdges(NamedTuple):
    """Changes of sign, in order of the search: pair, last instant before, first after, direction.

    `open_first` and `open_last` have for each pair whether it is open at the ends of the scene.
    """

    pair: IntArray
    low: IntArray
    high: IntArray
    rising: ByteArray
    open_first: ByteArray
    open_last: ByteArray


@inner
def _margin(
    scene: Scene, limits: LinkConstraints, site_pairs: SitePairs, pair: int, at: int
) -> float:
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
    """Golden-section search for the highest `sign * margin` of a pair in a span."""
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
    """Halve a span in which the margin changes sign once, until it is an edge."""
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
    """Whether a margin could reach 0 beside a sample below it (`sign * margin` is given)."""
    if not (at < 0.0 and at >= before and at >= after):
        return False
    # It can rise no further in half a step than it fell in the steps around.
    return at + max(at - before, at - after) >= 0.0 and before > -math.inf and after > -math.inf


@part
def _none() -> int:
    """Zero spans. With a literal zero Numba would compile the functions that count them twice."""
    return int(np.int64(0))


@kernel
def laser_edge_spans(scene: Scene, limits: LinkConstraints, site_pairs: SitePairs) -> IntArray:
    """The spans of lasers, knot after knot: so the states of a knot stay in the cache."""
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
    """The spans of satellites over stations, pair by pair."""
    knots = scene.positions.shape[0]
    count = _none()
    spans = np.empty((1024 + 2 * knots, 4), np.int64)
    for pair in range(site_pairs.a.size):
        spans = _with_room(spans, count, 2 * knots)
        count = _scan_pair(scene, limits, site_pairs, pair, spans, count)
    return spans[:count]


@kernel
def _with_room(spans: IntArray, count: int, more: int) -> IntArray:
    """The same spans, with room for so many more."""
    if count + more <= spans.shape[0]:
        return spans
    larger = np.empty((2 * spans.shape[0] + more, 4), np.int64)
    for row in range(count):  # by slices it took Numba 8 s more to compile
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
    """Add the spans that end at a knot; `samples` are the margins at the last three."""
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
    """Add the spans of one satellite over a station.

    While it is far below the horizon knots are skipped, five of six in all: it cannot rise by more
    than its pace. The last four are not, since a peak is searched for within two steps, and paths
    bulge a little between knots.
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
    """Add the spans of a pair that end at a knot, two at most, by the margins up to there.

    Spans, in which a margin changes sign once, are rows (pair, low, high, rising).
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
    """The margin of each pair at an instant of the scene."""
    values = np.empty(site_pairs.a.size)
    for pair in range(site_pairs.a.size):
        values[pair] = _margin(scene, limits, site_pairs, pair, at)
    return values


@kernel
def find_edges(
    scene: Scene, limits: LinkConstraints, site_pairs: SitePairs, spans: IntArray
) -> ContactEdges:
    """Every edge of every pair over the scene, one in each of the spans."""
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
