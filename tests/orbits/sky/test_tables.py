"""Tests that ephemeris tables are read from OEM and interpolated over their whole span."""

import math
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from meshd.orbits.kernels.interpolation import hermite, lagrange
from meshd.orbits.sky import Elements
from meshd.orbits.sky.formats.detect import format_of
from meshd.orbits.sky.formats.meme import parse_operator
from meshd.orbits.sky.formats.oem import parse_oem
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.tables import OUTSIDE_TABLE, Tables
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND
from tests.orbits.sky.orbit_tables import (
    HEADER,
    HIGH,
    LAGRANGE_9,
    LOW,
    NAME,
    OEM,
    T0,
    ccsds,
    grid,
    random_instants,
    segment,
    sgp4_states,
)


@pytest.mark.parametrize(
    ("more", "position_km", "velocity_km_s"), [(LAGRANGE_9, 1e-6, 1e-7), ("", 1e-3, 2e-4)]
)
def test_interpolation_of_tabulated_sgp4_equals_sgp4(
    more: str, position_km: float, velocity_km_s: float
) -> None:
    at = random_instants()
    nodes = grid()
    parts = (segment(e.name, nodes, sgp4_states(e, nodes), more=more) for e in (LOW, HIGH))
    text = HEADER + "".join(parts)
    assert format_of(text)[0].name == "OEM"
    tables = Tables.of(parse_oem(text).segments)
    assert tables.names == ("LOW", "HIGH")
    positions, velocities = tables.states(at)
    for site, e in enumerate((LOW, HIGH)):
        assert positions[:, site] == pytest.approx(sgp4_states(e, at)[:, :3], abs=position_km)
        assert velocities[:, site] == pytest.approx(sgp4_states(e, at)[:, 3:], abs=velocity_km_s)


@pytest.mark.parametrize(("hours", "rel"), [(1, 0.02), (3, 2e-4), (24, 2e-5)])
def test_mean_motion_of_a_table_is_that_of_its_elements(hours: int, rel: float) -> None:
    """The estimate must resolve neighbours that drift apart by 20 km an hour (8e-4 relative)."""
    nodes = grid(60 * hours + 1)
    elements = (LOW, HIGH, Elements("ROUND", 3, T0, 70.0, 1.0, 1e-4, 5.0, 9.0, 15.2))
    text = HEADER + "".join(segment(e.name, nodes, sgp4_states(e, nodes)) for e in elements)
    motions = Tables.of(parse_oem(text).segments).mean_motions_rad_s()
    assert motions == pytest.approx(Sgp4.of(elements).mean_motions_rad_s(), rel=rel)


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "degree"), [("HERMITE", 3), ("HERMITE", 7), ("LAGRANGE", 5), ("LAGRANGE", 8)]
)
def test_interpolation_agrees_with_the_oem_package(
    tmp_path: Path, method: str, degree: int
) -> None:
    oem = pytest.importorskip("oem")
    from astropy.time import Time

    nodes = grid(21)
    more = f"INTERPOLATION = {method}\nINTERPOLATION_DEGREE = {degree}\n"
    path = tmp_path / "one.oem"
    path.write_text(HEADER + segment("LOW", nodes, sgp4_states(LOW, nodes), "EME2000", more=more))
    theirs = oem.OrbitEphemerisMessage.open(path)
    text = path.read_text().replace("EME2000", "TEME")  # avoid any frame conversion
    tables = Tables.of(parse_oem(text).segments)
    # Compare in the middle, because implementations choose different windows near the ends.
    at = T0 + np.array([9 * MINUTE + 7 * SECOND, 10 * MINUTE + 31 * SECOND], dtype=np.int64)
    positions, velocities = tables.states(at)
    worst = 0.0
    for k, instant in enumerate(at.tolist()):
        state = theirs(Time(ccsds(instant), scale="utc"))
        worst = max(worst, float(np.abs(positions[k, 0] - state.position).max()))
        assert velocities[k, 0] == pytest.approx(state.velocity, abs=2e-5)
    # The other library's window may be shifted by one state, which matters at a low degree.
    assert worst < {3: 5e-3, 5: 5e-4, 7: 1e-5, 8: 1e-4}[degree]


@pytest.mark.long
def test_kernels_against_numpy_polynomials() -> None:
    """Interpolation reproduces a polynomial of its own degree exactly, at any instant."""
    rng = np.random.default_rng(3)
    x = np.array([-95.0, -32.0, 28.0, 91.0])
    for degree, kernel in ((3, lagrange), (7, hermite)):
        shape = rng.normal(size=(degree + 1, 3)) / 100.0 ** np.arange(degree + 1)[:, None]
        p = np.stack([np.polynomial.polynomial.polyval(x, column) for column in shape.T], axis=1)
        slope = np.polynomial.polynomial.polyder(shape)
        v = np.stack([np.polynomial.polynomial.polyval(x, column) for column in slope.T], axis=1)
        position = np.empty(3)
        velocity = np.empty(3)
        kernel(x, np.hstack([p, v]), position, velocity)
        assert position == pytest.approx(shape[0], abs=1e-12)
        assert velocity == pytest.approx(shape[1], abs=1e-12)


def test_outside_its_span_a_table_has_no_state() -> None:
    nodes = grid(11)
    more = (
        f"USEABLE_START_TIME = {ccsds(T0 + MINUTE)}\nUSEABLE_STOP_TIME = {ccsds(T0 + 9 * MINUTE)}\n"
    )
    tables = Tables.of(
        parse_oem(HEADER + segment("LOW", nodes, sgp4_states(LOW, nodes), more=more)).segments
    )
    at = T0 + np.array([0, 1, 5, 9, 10], dtype=np.int64) * MINUTE
    positions, _ = tables.states(at)
    assert np.isfinite(positions[:, 0, 0]).tolist() == [False, True, True, True, False]
    (failure,) = tables.failures(at)
    assert (failure.site, failure.name, failure.code) == (0, "LOW", OUTSIDE_TABLE)
    assert "from 2025-06-28T00:01:00.000Z to 2025-06-28T00:09:00.000Z" in failure.reason
    assert tables.failures(at[1:4]) == ()


def test_interpolation_does_not_cross_a_manoeuvre() -> None:
    """If two segments of a satellite overlap and disagree, the later one is used."""
    early = grid(11)
    late = grid(11, start=T0 + 10 * MINUTE)
    text = HEADER + segment("LOW", early, sgp4_states(LOW, early), more=LAGRANGE_9)
    text += segment("LOW", late, sgp4_states(HIGH, late), more=LAGRANGE_9)
    tables = Tables.of(parse_oem(text).segments[::-1])
    assert tables.count == 1
    at = T0 + np.array([19, 20, 21], dtype=np.int64) * (MINUTE // 2)
    positions, _ = tables.states(at)
    assert positions[0, 0] == pytest.approx(sgp4_states(LOW, at)[0, :3], abs=1e-4)
    assert positions[1, 0] == pytest.approx(sgp4_states(HIGH, at)[1, :3], abs=1e-4)
    assert positions[2, 0] == pytest.approx(sgp4_states(HIGH, at)[2, :3], abs=1e-4)


def test_optional_parts_of_a_file_are_skipped() -> None:
    nodes = grid(11)
    plain = HEADER + segment("LOW", nodes, sgp4_states(LOW, nodes))
    with_covariance = plain.replace("META_STOP\n", "META_STOP\nCOMMENT x = y\nDATA_START\n") + (
        "DATA_STOP\nCOVARIANCE_START\nEPOCH = 2025-06-28T00:00:00\nCOV_REF_FRAME = RTN\n"
        + "\n".join(" ".join(["1.0"] * n) for n in range(1, 7))
        + "\nCOVARIANCE_STOP\n"
    )
    accelerated = "".join(
        line[:-1] + " 0.0 0.0 0.0\n" if line.startswith("2025-") else line
        for line in plain.splitlines(keepends=True)
    )
    digests = {parse_oem(text).segments[0].digest for text in (plain, with_covariance, accelerated)}
    assert len(digests) == 1


@pytest.mark.parametrize(
    ("old", "new", "code", "line_offset"),
    [
        ("00:05:00.000 ", "00:05:00.000 x", "bad-number", 15),
        ("00:05:00.000 ", "00:65:00.000 ", "bad-time", 15),
        ("00:05:00.000 ", "00:03:00.000 ", "bad-table", 0),
        ("00:05:00.000 ", "00:05:00.000 1.0 ", "bad-oem", 15),
        ("REF_FRAME = TEME", "REF_FRAME = MARS", "bad-frame", 0),
        ("TIME_SYSTEM = UTC", "TIME_SYSTEM = UT1", "bad-time-system", 0),
        ("CENTER_NAME = EARTH", "CENTER_NAME = MOON", "bad-oem", 0),
        ("INTERPOLATION = HERMITE", "INTERPOLATION = SPLINE", "bad-oem", 0),
        ("DEGREE = 7", "DEGREE = 0", "bad-oem", 0),
    ],
)
def test_a_bad_segment_is_refused_with_its_line(
    old: str, new: str, code: str, line_offset: int
) -> None:
    nodes = grid(11)
    bad = segment("BAD", nodes, sgp4_states(HIGH, nodes))
    assert bad.count(old) == 1
    text = HEADER + bad.replace(old, new) + segment("LOW", nodes, sgp4_states(LOW, nodes))
    parsed = parse_oem(text)
    assert [s.name for s in parsed.segments] == ["LOW"]
    (refused,) = parsed.refused
    assert (refused.name, refused.code) == ("BAD", code)
    first = 4 if line_offset == 0 else text[: text.index(new)].count("\n") + 1
    assert refused.line == first


def test_empty_tables_are_an_error() -> None:
    with pytest.raises(InputError) as caught:
        parse_oem(HEADER)
    assert caught.value.code == "empty-ephemeris"
    with pytest.raises(InputError) as caught:
        parse_operator("created:\nephemeris_start:\n", NAME)
    assert caught.value.code == "empty-ephemeris"


def test_states_at_the_nodes_are_exact() -> None:
    nodes = grid(11)
    tables = Tables.of(parse_oem(HEADER + segment("LOW", nodes, sgp4_states(LOW, nodes))).segments)
    positions, velocities = tables.states(nodes)
    assert positions[:, 0] == pytest.approx(sgp4_states(LOW, nodes)[:, :3], abs=1e-11)
    assert velocities[:, 0] == pytest.approx(sgp4_states(LOW, nodes)[:, 3:], abs=1e-11)
    assert all(math.isfinite(b[0] - a[0]) for a, b in pairwise(positions[:, 0].tolist()))


@pytest.mark.parametrize("year", ["0001", "1600", "2262", "9999"])
def test_years_beyond_the_range_of_nanoseconds_are_refused(year: str) -> None:
    with pytest.raises(InputError) as caught:
        parse_oem(OEM.replace("2025-06-28T", f"{year}-06-28T"))
    assert "years are 1678 to 2261" in caught.value.message


@pytest.mark.long
def test_beyond_its_ends_a_table_is_extended_for_the_choice_of_links() -> None:
    nodes = grid(24 * 60 + 1)
    text = HEADER + "".join(segment(e.name, nodes, sgp4_states(e, nodes)) for e in (LOW, HIGH))
    tables = Tables.of(parse_oem(text).segments)
    inside = T0 + np.arange(3, dtype=np.int64) * HOUR
    for extended, tabulated in zip(tables.orbits(inside), tables.states(inside), strict=True):
        assert (extended == tabulated).all()
    for hours in (-12, 36):
        at = np.array([T0 + hours * HOUR])
        positions, velocities = tables.orbits(at)
        for site, (e, bound_km) in enumerate(((LOW, 60.0), (HIGH, 250.0))):
            # The extrapolation covers half a day with J2 alone, and treats an ellipse as a circle.
            real = sgp4_states(e, at)[0]
            assert np.linalg.norm(positions[0, site] - real[:3]) < bound_km
            assert np.linalg.norm(velocities[0, site] - real[3:]) < bound_km * 1.2e-3
