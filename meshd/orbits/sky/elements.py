"""Defines SGP4 mean orbital elements and catalogues of them, and validates both."""

import dataclasses
import hashlib
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass

from protocols.errors import InputError
from protocols.types import Instant

CATALOG_ELEMENTS_MAX = 200_000
"""Maximum number of satellites in one file: about ten times the number in orbit today."""

SETS_MAX = 1_000_000
"""Maximum number of element sets in one file, including older sets of the same satellites."""

_MU_KM3_S2 = 398_600.8
"""The Earth's gravitational parameter in WGS-72, which SGP4 uses (Spacetrack Report 3)."""

_EARTH_RADIUS_KM = 6_378.135
"""The Earth's equatorial radius in WGS-72, which SGP4 uses (Spacetrack Report 3)."""

_MEAN_MOTION_MIN = 0.03
"""Lower bound on a valid mean motion, in revolutions per day. The Moon's is 0.037."""

_BSTAR_MAX = 10.0
"""Largest valid magnitude of the drag term B*, in inverse Earth radii.

The largest value in a real catalogue of 8,325 satellites is below 1.
"""

_MEAN_MOTION_MAX = 18.0
"""Upper bound on a valid mean motion, in rev/day. An orbit at the surface would have 17.04."""

_NEWER = "superseded by a newer element set"
"""Reason for rejecting an element set when its satellite has one with a later epoch."""

_SAME_EPOCH = "an earlier entry has the same epoch and is used instead"
"""Reason for rejecting the second of two different sets of one satellite and epoch."""


@dataclass(frozen=True, slots=True)
class Elements:
    """One satellite's SGP4 mean orbital elements at one epoch, as in a TLE or an OMM.

    Angles are in degrees and mean motion is in revolutions per day. As in a TLE, `ndot` is half the
    first derivative of mean motion (rev/day^2), and `nddot` a sixth of the second (rev/day^3).
    `line1` and `line2` hold the source TLE, if any, so that SGP4 can be given its exact digits.
    """

    name: str
    norad_id: int
    epoch: Instant
    inclination_deg: float
    raan_deg: float
    eccentricity: float
    argp_deg: float
    mean_anomaly_deg: float
    mean_motion_rev_day: float
    bstar: float = 0.0
    ndot: float = 0.0
    nddot: float = 0.0
    line1: str = ""
    line2: str = ""
    object_id: str = dataclasses.field(default="", compare=False)
    """The international (COSPAR) designator, such as `2019-074B`, or "" if it is unknown."""


@dataclass(frozen=True, slots=True)
class RejectedEntry:
    """An entry of an input file that was not used, with an error code and the reason."""

    line: int
    """The line on which the entry begins, counted from 1, or 0 if no line applies."""
    name: str
    code: str
    reason: str
    file: str = ""


@dataclass(frozen=True, slots=True)
class Catalog:
    """A parsed file of orbital elements: each satellite's newest set, and the rejected entries."""

    elements: tuple[Elements, ...]
    refused: tuple[RejectedEntry, ...]
    digest: str
    """A SHA-256 hash (hex) of `elements` in order, computed by `digest_of`."""
    sets: tuple[tuple[int, Elements], ...] = dataclasses.field(default=(), compare=False)
    """Every valid element set with its line number, including superseded sets."""
    cautions: tuple[str, ...] = ()
    """Warnings for the user about input that was accepted but looks wrong."""


def object_id_of(text: str) -> str:
    """Normalise an international designator to the OMM form: `19074B` becomes `2019-074B`.

    Returns "" for placeholders without a digit, such as `UNKNOWN`.
    """
    word = text.strip().upper()
    if short := re.fullmatch(r"(\d\d)([ \d]{3}) *([A-Z]{0,3})", word):
        return f"{19 + (short[1] < '57')}{short[1]}-{short[2].replace(' ', '0')}{short[3]}"
    return word if re.search(r"\d", word) else ""


def check_count(sets: int) -> None:
    """Raise InputError "catalog-too-large" if a file has more than `SETS_MAX` element sets."""
    if sets > SETS_MAX:
        message = f"the file has {sets:,} element sets, at most {SETS_MAX:,} fit: remove old ones"
        raise InputError("catalog-too-large", message)


def semi_major_axis_km(mean_motion_rev_day: float) -> float:
    """Return the semi-major axis for a mean motion, by Kepler's third law with WGS-72's mu.

    The result is meant for plausibility checks. SGP4 derives its own value, which includes J2.
    """
    rate = mean_motion_rev_day * 2 * math.pi / 86_400
    return float((_MU_KM3_S2 / rate**2) ** (1 / 3))


def check_elements(elements: Elements) -> Elements:
    """Check that `elements` describe a possible Earth orbit, and return them unchanged.

    Raises:
        InputError: "bad-number" if a value is not finite, "bad-elements" if it is out of range, or
            "underground" if the perigee is below the Earth's surface.
    """
    e = elements
    _check_finite(e)
    if not 0.0 <= e.eccentricity < 1.0:
        raise InputError("bad-elements", f"eccentricity {e.eccentricity} is not in [0, 1)")
    if not 0.0 <= e.inclination_deg <= 180.0:
        raise InputError("bad-elements", f"inclination {e.inclination_deg} is not in [0, 180]")
    if not _MEAN_MOTION_MIN < e.mean_motion_rev_day < _MEAN_MOTION_MAX:
        message = f"mean motion {e.mean_motion_rev_day} rev/day is out of range for an Earth orbit"
        raise InputError("bad-elements", message)
    for name, angle in (
        ("right ascension of the node", e.raan_deg),
        ("argument of perigee", e.argp_deg),
        ("mean anomaly", e.mean_anomaly_deg),
    ):
        if not -360.0 <= angle <= 360.0:
            raise InputError("bad-elements", f"{name} {angle} is not between -360 and 360 degrees")
    if abs(e.bstar) > _BSTAR_MAX:
        raise InputError("bad-elements", f"drag term B* {e.bstar} is implausibly large")
    if e.norad_id < 0:
        raise InputError("bad-elements", f"catalogue number {e.norad_id} is negative")
    perigee_km = semi_major_axis_km(e.mean_motion_rev_day) * (1 - e.eccentricity) - _EARTH_RADIUS_KM
    if perigee_km < 0.0:
        raise InputError("underground", f"perigee is {-perigee_km:.0f} km under the surface")
    return elements


def _check_finite(e: Elements) -> None:
    for field, value in (
        ("inclination", e.inclination_deg),
        ("right ascension of the node", e.raan_deg),
        ("eccentricity", e.eccentricity),
        ("argument of perigee", e.argp_deg),
        ("mean anomaly", e.mean_anomaly_deg),
        ("mean motion", e.mean_motion_rev_day),
        ("bstar", e.bstar),
        ("ndot", e.ndot),
        ("nddot", e.nddot),
    ):
        if not math.isfinite(value):
            raise InputError("bad-number", f"{field} is {value}")


def make_catalog(
    entries: Iterable[tuple[int, Elements]], refused: Iterable[RejectedEntry] = ()
) -> Catalog:
    """Build a catalogue that keeps each satellite's element set with the newest epoch.

    Other sets are rejected as "superseded". Exact duplicates of the kept set are dropped silently,
    because files often overlap.

    Args:
        entries: Pairs of line number and elements, in file order.
        refused: Entries that the parser has already rejected.

    Raises:
        InputError: "empty-catalog" if there is no usable set, or "catalog-too-large" if `SETS_MAX`
            or `CATALOG_ELEMENTS_MAX` is exceeded.
    """
    rejected = list(refused)
    entries = tuple(entries)
    check_count(len(entries))
    newest: dict[tuple[int, str], tuple[int, Elements]] = {}
    for line, e in entries:
        # Catalogue number 0 means "none", so such satellites are identified by name.
        key = (e.norad_id, "" if e.norad_id else e.name)
        held = newest.get(key)
        if held is not None and held[1].epoch >= e.epoch:
            if held[1].epoch > e.epoch:
                rejected.append(RejectedEntry(line, e.name, "superseded", _NEWER))
            elif print_of(held[1]) != print_of(e):
                rejected.append(RejectedEntry(line, e.name, "superseded", _SAME_EPOCH))
            continue
        if held is not None:
            rejected.append(RejectedEntry(held[0], held[1].name, "superseded", _NEWER))
        newest[key] = (line, e)
        if len(newest) > CATALOG_ELEMENTS_MAX:
            raise InputError(
                "catalog-too-large", f"more than {CATALOG_ELEMENTS_MAX} satellites in one file"
            )
    if not newest:
        first = f"; line {rejected[0].line}: {rejected[0].reason}" if rejected else ""
        raise InputError("empty-catalog", f"no usable element set in this file{first}")
    elements = tuple(e for _, e in newest.values())
    rejected.sort(key=lambda item: item.line)
    digest = digest_of(print_of(e) for e in elements)
    return Catalog(elements, tuple(rejected), digest, entries)


def print_of(e: Elements) -> bytes:
    """Return the fingerprint of an element set: a SHA-256 hash of its name and numbers.

    The source TLE lines and the international designator are not included.
    """
    text = (
        f"{e.norad_id}|{e.name}|{e.epoch}|{e.inclination_deg!r}|{e.raan_deg!r}|"
        f"{e.eccentricity!r}|{e.argp_deg!r}|{e.mean_anomaly_deg!r}|{e.mean_motion_rev_day!r}|"
        f"{e.bstar!r}|{e.ndot!r}|{e.nddot!r}"
    )
    return hashlib.sha256(text.encode()).digest()


def digest_of(prints: Iterable[bytes]) -> str:
    """Combine the fingerprints of element sets, in order, into one SHA-256 hash (hex).

    Hashing in two levels means that changing one set recomputes only that set's fingerprint.
    """
    return hashlib.sha256(b"".join(prints)).hexdigest()
