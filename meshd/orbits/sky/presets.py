"""Named constellations from regulatory filings and papers, each with the source of its numbers."""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cache, partial

from meshd.base.names import not_found
from meshd.orbits.sky.formats.constellation_code import parse_code
from meshd.orbits.sky.propagate import j2_rates_rad_s, sun_synchronous_deg
from meshd.orbits.sky.timescale import DAY, format_time, gmst
from meshd.orbits.sky.walker import WALKER_EPOCH, Pattern, Shell, closest_approach_km
from protocols.types import SECOND, Instant

STACKED_SHELLS_MIN = 8
"""Number of shells with the same planes from which their alignment is worth a warning."""

_ROWS: tuple[tuple[str, int, int, float, float, Pattern, int, float, str], ...] = (
    (
        "iridium",
        6,
        11,
        780.0,
        86.4,
        "star",
        3,
        8.2,
        "66 satellites; planes 30 degrees apart (31.6 in space), half-slot phasing: 3 x 360/66",
    ),
    # F = 39 is estimated from the real constellation (Stock, Fraire and Hermanns 2022) and is the
    # example in the IETF draft. Other tools use F = 17, whose figures follow in parentheses.
    # Crossing satellites pass at 50 km (20 km). With +Grid links among 20 cities, the ratio of path
    # length to great circle is 1.17 (2.5) from Tokyo to Sydney, 1.9 (2.4) for the worst 5% of
    # paths, and 1.21 (1.18) at the median.
    (
        "starlink-1",
        72,
        22,
        550.0,
        53.0,
        "delta",
        39,
        25.0,
        "FCC 21-48 shell 1; F of draft-piraux-space-constellation-code-03",
    ),
    ("starlink-2", 72, 22, 540.0, 53.2, "delta", 13, 25.0, "FCC 21-48 shell 2; F: 47.9 km"),
    ("starlink-3", 36, 20, 570.0, 70.0, "delta", 25, 25.0, "FCC 21-48 shell 3; F: 64.7 km"),
    ("starlink-4", 6, 58, 560.0, 97.6, "delta", 1, 25.0, "FCC 21-48 shell 4; F: 49.7 km"),
    ("starlink-5", 4, 43, 560.0, 97.6, "delta", 0, 25.0, "FCC 21-48 shell 5; F: 67.0 km"),
    (
        "starlink-gen2-1",
        28,
        120,
        525.0,
        53.0,
        "delta",
        27,
        25.0,
        "first grant of Gen2 (7,500 of these three shells); F: 33.9 km",
    ),
    ("starlink-gen2-2", 28, 120, 530.0, 43.0, "delta", 11, 25.0, "first grant of Gen2; F: 37.0 km"),
    ("starlink-gen2-3", 28, 120, 535.0, 33.0, "delta", 15, 25.0, "first grant of Gen2; F: 41.7 km"),
    (
        "kuiper-1",
        34,
        34,
        630.0,
        51.9,
        "delta",
        17,
        30.0,
        "FCC filing, shell K1; F = 17 is the half-slot stagger of Hypatia's generator",
    ),
    ("kuiper-2", 36, 36, 610.0, 42.0, "delta", 11, 30.0, "FCC filing, shell K2; F: 55.9 km"),
    ("kuiper-3", 28, 28, 590.0, 33.0, "delta", 17, 30.0, "FCC filing, shell K3; F: 109.3 km"),
    ("telesat-1", 27, 13, 1015.0, 98.98, "delta", 26, 10.0, "Telesat polar shell; F: 154.8 km"),
    ("telesat-2", 40, 33, 1325.0, 50.88, "delta", 24, 10.0, "Telesat inclined shell; F: 101.1 km"),
    (
        "oneweb",
        12,
        49,
        1200.0,
        87.9,
        "star",
        10,
        25.0,
        "OneWeb phase 1, FCC DA 23-362 section 6 (12 x 49, not 18 x 36); F: 46.2 km",
    ),
    (
        "oneweb-2-1",
        36,
        49,
        1200.0,
        87.9,
        "star",
        10,
        25.0,
        "OneWeb phase 2 as filed, polar; F: 14.6 km",
    ),
    ("oneweb-2-2", 32, 72, 1200.0, 40.0, "delta", 15, 25.0, "OneWeb phase 2 as filed; F: 51.2 km"),
    ("oneweb-2-3", 32, 72, 1200.0, 55.0, "delta", 3, 25.0, "OneWeb phase 2 as filed; F: 28.6 km"),
    (
        "uniform-1600",
        40,
        40,
        550.0,
        53.0,
        "delta",
        27,
        25.0,
        "after Bhattacherjee and Singla, CoNEXT 2019, but not as in their data; F: 76.4 km",
    ),
    (
        "starlink-2019",
        24,
        66,
        550.0,
        53.0,
        "delta",
        13,
        25.0,
        "Bhattacherjee and Singla, CoNEXT 2019: Starlink as filed then, 24 x 66; F: 93.9 km",
    ),
)
"""The single-shell presets, as positional arguments of `Shell`.

The columns are name, planes, satellites per plane, altitude, inclination, pattern, Walker phasing
F, minimum elevation and source. Where no source gives F, it is the result of `best_phasing`. The
source text then states the resulting closest approach, which the tests verify.
"""

PRESETS: dict[str, Shell] = {row[0]: Shell(*row) for row in _ROWS}
"""The presets that consist of a single Walker shell, keyed by name."""


@dataclass(frozen=True, slots=True)
class Constellation:
    """A named preset of one or more Walker shells, which are built on demand."""

    name: str
    source: str
    """The filing or paper that the numbers come from, and any assumptions."""
    make: Callable[[], tuple[Shell, ...]]

    @property
    def shells(self) -> tuple[Shell, ...]:
        return self.make()


def shells_of(name_or_code: str) -> tuple[Shell, ...]:
    """Return the shells of a preset (`iridium`) or a constellation code (`D:550:53:1584/72/39`).

    Raises:
        NotFound: "unknown-constellation" for an unknown preset; the message suggests similar names.
        InputError: "bad-code" or "bad-shell" for an invalid code.
    """
    word = name_or_code.strip()
    if ":" in word:
        return parse_code(word)
    constellation = CONSTELLATIONS.get(word.lower())
    if constellation is None:
        raise not_found("unknown-constellation", "constellation", word, CONSTELLATIONS)
    return constellation.shells


def _together(*names: str) -> Callable[[], tuple[Shell, ...]]:
    """Return a function that returns the named single-shell presets as one constellation."""
    return lambda: tuple(PRESETS[name] for name in names)


# --- data centres in orbit ------------------------------------------------------------------------

_LAYERS_KM = tuple(525.0 + 50.0 * layer for layer in range(30))
"""Altitudes of the data-centre shells: the centres of 30 bands of 50 km from 500 to 2,000 km."""

_DUSK_DEG = (math.degrees(gmst(WALKER_EPOCH)) + 90.0) % 360.0
"""Right ascension of the ascending node of a dawn-dusk orbit at `WALKER_EPOCH`.

Satellites cross this node at 18:00 local mean time. The epoch is noon UTC, when the mean Sun is
over Greenwich, so the node is 90 degrees east of Greenwich.
"""


@cache
def _data_centre(name: str, planes: int, slots: int) -> tuple[Shell, ...]:
    """Return one shell per altitude band, alternately inclined 30 degrees and sun-synchronous.

    In a dense shell, satellites pass within a few km of each other. A real constellation would
    spread its planes over the band.
    """
    shells = []
    for layer, altitude_km in enumerate(_LAYERS_KM):
        tilt_deg = round(sun_synchronous_deg(altitude_km), 3) if layer % 2 else 30.0
        shell = Shell(f"{name}-{altitude_km:g}", planes, slots, altitude_km, tilt_deg, "delta", 0)
        shells.append(replace(shell, phasing=best_phasing(shell)))
    return tuple(shells)


@cache
def _rings(name: str, every_10_km: tuple[int, int], slots: int) -> tuple[Shell, ...]:
    """Return dawn-dusk planes at 10 km steps in altitude, each as a shell of `slots` satellites.

    `every_10_km` is the lowest and the highest altitude. The planes are sun-synchronous, so their
    ascending nodes stay at 18:00 local time all year.
    """
    lowest_km, highest_km = every_10_km
    return tuple(
        Shell(
            f"{name}-{altitude_km:g}",
            1,
            slots,
            altitude_km,
            round(sun_synchronous_deg(altitude_km), 3),
            "delta",
            0,
            raan_offset_deg=round(_DUSK_DEG, 3),
        )
        for altitude_km in map(float, range(lowest_km, highest_km + 1, 10))
    )


_FILED_GROUPS: tuple[tuple[tuple[int, int], tuple[int, int] | None, int, int, int], ...] = (
    ((550, 568), (26, 32), 8, 30, 333),
    ((565, 585), None, 8, 2, 4_999),
    ((686, 718), (30, 30), 21, 30, 333),
    ((707, 744), None, 19, 2, 5_565),
    ((946, 978), (30, 30), 21, 30, 333),
    ((967, 1_002), None, 18, 2, 5_770),
)
"""The six groups of SpaceX's letter to the FCC of 2026-05-29, which we know second hand.

The columns are altitudes in km, inclinations in degrees (None: sun-synchronous), shells, planes and
satellites per plane. The letter allows 10, 10, 25, 22, 25 and 22 shells, which hold 1,198,120
satellites. The counts here are scaled to the cap of a million by the largest remainder method.
"""


@cache
def _spacex_odc() -> tuple[Shell, ...]:
    """Return the filed shells group by group, followed by Starlink's first shell as relays.

    The even spacing of a group's shells, their phasing, the dawn-dusk nodes and the relays are our
    assumptions.
    """
    shells = []
    for group, (altitudes, tilts, count, planes, slots) in enumerate(_FILED_GROUPS, 1):
        for index in range(count):
            share = index / (count - 1)
            altitude_km = round(altitudes[0] + share * (altitudes[1] - altitudes[0]), 1)
            if tilts is None:
                tilt_deg = sun_synchronous_deg(altitude_km)
            else:
                tilt_deg = tilts[0] + share * (tilts[1] - tilts[0])
            name = f"spacex-odc-{group}-{index + 1}"
            shell = Shell(name, planes, slots, altitude_km, round(tilt_deg, 3), "delta", 0)
            node_deg = 0.0 if tilts else round(_DUSK_DEG, 3)
            shells.append(replace(shell, raan_offset_deg=node_deg, phasing=best_phasing(shell)))
    return (*shells, replace(PRESETS["starlink-1"], relay=True))


@cache
def _cluster() -> tuple[Shell, ...]:
    """Return a formation of 81 satellites within 1 km: a centre and rings of 8, 16, 24 and 32.

    Each satellite is a shell of its own. With semi-major axis a and eccentricity e, it circles the
    centre on an ellipse with semi-axes a * e and 2 * a * e. All share one plane and one semi-major
    axis, so J2 rotates the formation without dispersing it.
    """
    tilt_deg = round(sun_synchronous_deg(650.0), 3)
    node_deg = round(_DUSK_DEG, 3)
    shells = [Shell("suncatcher", 1, 1, 650.0, tilt_deg, "delta", 0, raan_offset_deg=node_deg)]
    for ring in range(1, 5):
        for place in range(8 * ring):
            perigee_deg = place * 360.0 / (8 * ring)
            apogee_km = 650.0 + 0.125 * ring
            perigee_km = 650.0 - 0.125 * ring
            shells.append(
                replace(
                    shells[0],
                    name=f"suncatcher-{ring}-{place + 1}",
                    anomaly_offset_deg=-perigee_deg,
                    ellipse=(apogee_km, perigee_km, perigee_deg),
                )
            )
    return tuple(shells)


def best_phasing(shell: Shell) -> int:
    """Return the Walker phasing F that keeps satellites of different planes furthest apart.

    Closest approaches are rounded to 0.1 km so that all CPUs agree. The lowest F wins a tie.
    """
    every = (replace(shell, phasing=f) for f in range(shell.planes))
    return max(every, key=lambda s: (round(closest_approach_km(s), 1), -s.phasing)).phasing


_ODC = "after FCC SAT-LOA-20260108-00016: 30 degrees and sun-synchronous, 500-2,000 km, shells of"
"""The common start of the source text of the orbital data centre (`odc-*`) presets."""

_GROUPS: tuple[tuple[str, str, Callable[[], tuple[Shell, ...]]], ...] = (
    (
        "starlink-gen1",
        "FCC 21-48: five shells, 4,408 satellites",
        _together(*(f"starlink-{n}" for n in range(1, 6))),
    ),
    (
        "starlink-gen2",
        "first grant of Gen2: three shells, 7,500 of these 10,080 granted",
        _together(*(f"starlink-gen2-{n}" for n in range(1, 4))),
    ),
    (
        "kuiper",
        "FCC filing: three shells, 3,236 satellites",
        _together("kuiper-1", "kuiper-2", "kuiper-3"),
    ),
    ("telesat", "Telesat: both shells, 1,671 satellites", _together("telesat-1", "telesat-2")),
    (
        "oneweb-2",
        "OneWeb phase 2 as filed: 6,372 satellites",
        _together("oneweb-2-1", "oneweb-2-2", "oneweb-2-3"),
    ),
    ("odc-10k", f"{_ODC} 50 km; a hundredth of it", partial(_data_centre, "odc-10k", 12, 28)),
    ("odc-100k", f"{_ODC} 50 km; a tenth of it", partial(_data_centre, "odc-100k", 33, 101)),
    ("odc-1m", f"{_ODC} 50 km; up to a million", partial(_data_centre, "odc-1m", 33, 1_010)),
    (
        "spacex-odc",
        "SpaceX's letter of 2026-05-29, scaled to its cap: 998,674 in 95 shells; shell spacing, "
        "phasing and 1,584 Starlink relays are assumed",
        _spacex_odc,
    ),
    (
        "sunrise",
        "after Project Sunrise (March 2026): 51,600, planes 10 km apart, 400 in each; "
        "dawn-dusk is assumed",
        partial(_rings, "sunrise", (500, 1_780), 400),
    ),
    (
        "starcloud",
        "after SAT-LOA-20260202-00073: 88,000, dawn-dusk, 600-850 km; 25 planes are assumed",
        partial(_rings, "starcloud", (605, 845), 3_520),
    ),
    (
        "suncatcher",
        "after arXiv 2511.19468: 81 within 1 km, 650 km, dawn-dusk; its rings are assumed",
        _cluster,
    ),
    # The paper's text says 550 km, but its results come from the positions in the authors'
    # repository (satnetwork/satnetwork.github.io, constellation_40_40_53deg). Those are 509 km
    # above the equator on average, and every second plane is ahead by half a slot.
    (
        "motif-1600",
        "Bhattacherjee and Singla, CoNEXT 2019, as in their data: half-slot stagger, 509 km",
        lambda: (Shell("motif-1600", 40, 40, 509.0, 53.0, "delta", 20),),
    ),
)
"""The presets that are not in `PRESETS`, as (name, source, function that builds the shells)."""

CONSTELLATIONS: dict[str, Constellation] = {
    **{name: Constellation(name, s.source, _together(name)) for name, s in PRESETS.items()},
    **{name: Constellation(name, source, make) for name, source, make in _GROUPS},
}
"""Every Walker preset by name: first the single shells, then those with several."""


# --- user-defined shells -------------------------------------------------------------------------


def shell_warnings(shells: Iterable[Shell]) -> list[str]:
    """Return a warning for each shell that looks like a preset with planes and slots swapped."""
    warnings = []
    for shell in shells:
        for known in PRESETS.values():
            if _exchanged(shell, known):
                warnings.append(
                    f"{shell.planes} planes of {shell.slots} at {shell.altitude_km:g} km: "
                    f"{known.name} is {known.planes} planes of {known.slots} ({known.source}); "
                    "are planes and satellites exchanged?"
                )
                break
    return warnings


def stacking_warnings(shells: Iterable[Shell], at: Instant) -> list[str]:
    """Return a warning if the planes of many shells still lie on top of each other at an instant.

    Shells that differ only in altitude share their planes at `WALKER_EPOCH`, and precess at
    different rates. They count as stacked while half of them fit in half of a gap between planes.
    """
    rates: dict[tuple[float, float, float], list[float]] = {}
    for shell in shells:
        if shell.planes > 2:  # Dawn-dusk rings are meant to stay together.
            planes = shell.arc_deg / shell.planes, shell.inclination_deg, shell.raan_offset_deg
            rate = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg).node
            rates.setdefault(planes, []).append(math.degrees(rate) * DAY / SECOND)
    days = 0
    for (gap_deg, _, _), stack in rates.items():
        if len(stack) < STACKED_SHELLS_MIN:
            continue
        stack.sort()
        halves = zip(stack, stack[len(stack) // 2 - 1 :], strict=False)
        drift_deg_day = min(last - first for first, last in halves)
        # If a stack lasts for years, as one of polar orbits does, it is the fleet's usual state.
        if 365 * drift_deg_day > gap_deg / 2:
            days = max(days, math.ceil(gap_deg / 2 / drift_deg_day))
    if abs(at - WALKER_EPOCH) >= days * DAY:
        return []
    return [
        f"near {format_time(WALKER_EPOCH)}, the planes of this constellation's shells are stacked, "
        "so a place has either very few satellites overhead or very many; for a typical fleet, "
        f"choose a time (a scenario's `epoch`) from {format_time(WALKER_EPOCH + days * DAY)} on"
    ]


def _exchanged(shell: Shell, known: Shell) -> bool:
    return (
        (shell.planes, shell.slots) == (known.slots, known.planes)
        and shell.planes != shell.slots
        and abs(shell.altitude_km - known.altitude_km) < 50
        and abs(shell.inclination_deg - known.inclination_deg) < 3
    )
