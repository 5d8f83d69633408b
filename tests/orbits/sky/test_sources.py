"""Tests loading operator ephemerides, and mixing ephemerides and elements in one constellation."""

from dataclasses import replace
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.orbits.sky import Elements
from meshd.orbits.sky.elements import make_catalog
from meshd.orbits.sky.formats.detect import Document, format_of, read_document
from meshd.orbits.sky.formats.meme import parse_operator
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import sky_from_catalog, sky_from_parts
from meshd.orbits.sky.sources import sky_from_documents
from meshd.orbits.sky.tables import Segment, Tables, Tabulated
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE
from tests.orbits.sky.orbit_tables import (
    HEADER,
    HIGH,
    LAGRANGE_9,
    LOW,
    NAME,
    OEM,
    OPERATOR,
    T0,
    astropy_to,
    grid,
    omm,
    operator_text,
    random_instants,
    segment,
    sgp4_states,
)


@pytest.mark.long
@pytest.mark.parametrize("covariance", [True, False])
def test_an_operators_file_is_read_in_the_frame_of_2000(covariance: bool) -> None:
    from skyfield.framelib import ICRS_to_J2000

    nodes = grid()
    at = random_instants()
    celestial = astropy_to("GCRF", nodes, sgp4_states(LOW, nodes))
    states = np.hstack([celestial[:, :3] @ ICRS_to_J2000.T, celestial[:, 3:] @ ICRS_to_J2000.T])
    text = operator_text(nodes, states, covariance)
    assert format_of(text)[0].name == "operator ephemeris"
    loaded = sky_from_documents([Document(f"/somewhere/{NAME}", text)])
    assert loaded.sky.names == ("STARLINK-36840",)
    positions, velocities = loaded.sky.states_at(at)
    assert positions[:, 0] == pytest.approx(sgp4_states(LOW, at)[:, :3], abs=1e-3)
    assert velocities[:, 0] == pytest.approx(sgp4_states(LOW, at)[:, 3:], abs=5e-5)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (".000 ", ".000x "),
        (".000 ", " "),
        ("2025179", "2025x79"),
        ("2025179", "202517"),
        (".000 ", ".000 1.0 "),
        (".000 ", ".000 nan? "),
        ("2025179", "2025399"),
        ("0003", "0063"),
    ],
)
def test_an_unreadable_record_is_refused_alone(old: str, new: str) -> None:
    nodes = grid(11)
    lines = operator_text(nodes, sgp4_states(LOW, nodes)).splitlines()
    at = 4 + 4 * 3
    assert old in lines[at]
    lines[at] = lines[at].replace(old, new, 1)
    parsed = parse_operator("\n".join(lines), NAME)
    if new == " ":  # a time without a fraction is valid
        assert parsed.segments[0].instants.size == 11
        return
    assert parsed.segments[0].instants.size == 10
    assert [(r.line, r.name) for r in parsed.refused] == [(at + 1, "STARLINK-36840")]


def test_elements_and_tables_make_one_constellation() -> None:
    nodes = grid()
    at = random_instants(5)
    table = HEADER + segment("low", nodes, sgp4_states(LOW, nodes), more=LAGRANGE_9)
    loaded = sky_from_documents(
        [
            Document("a.oem", table),
            Document("b.csv", omm(LOW, HIGH)),
            Document("c.txt", "nothing"),
        ]
    )
    # The table of LOW replaces its elements; of several element sets the newest is used.
    assert loaded.sky.names == ("HIGH", "low")
    assert [(r.file, r.code) for r in loaded.refused] == [
        ("c.txt", "empty-catalog"),
        ("b.csv", "superseded"),
    ]
    positions, _ = loaded.sky.states_at(at)
    assert positions[:, 0] == pytest.approx(sgp4_states(HIGH, at)[:, :3], abs=1e-9)
    assert positions[:, 1] == pytest.approx(sgp4_states(LOW, at)[:, :3], abs=1e-6)
    after = loaded.sky.failures(np.array([T0 + 2 * HOUR]))
    assert [(f.site, f.name) for f in after] == [(1, "low")]


def test_an_error_names_its_file_even_if_it_is_the_only_one() -> None:
    for text in ("nothing", "[{"):
        with pytest.raises(InputError, match=r"^c\.txt: "):
            sky_from_documents([Document("c.txt", text)])


def test_files_may_overlap() -> None:
    both = [Document("a.csv", omm(LOW, HIGH)), Document("b.csv", omm(HIGH))]
    assert sky_from_documents(both).refused == ()
    other = Document("c.csv", omm(replace(HIGH, bstar=0.001)))
    (refused,) = sky_from_documents([both[0], other]).refused
    assert "same epoch" in refused.reason


def test_the_digest_of_tables_covers_their_states() -> None:
    nodes = grid(11)
    texts = [
        segment("LOW", nodes, sgp4_states(LOW, nodes)),
        segment("LOW", nodes, sgp4_states(LOW, nodes), system="TAI"),
        segment("LOW", nodes, sgp4_states(LOW, nodes), "GCRF"),
        segment("LOW", nodes[:-1], sgp4_states(LOW, nodes)[:-1]),
        segment("LOW", nodes, sgp4_states(HIGH, nodes)),
    ]
    skies = [sky_from_documents([Document("", HEADER + text)]).sky for text in (*texts, texts[0])]
    assert len({sky.digest for sky in skies}) == len(texts)


def test_tables_and_their_elements_give_the_same_contact_plan() -> None:
    from meshd.orbits.contacts import LinkPolicy, build_plan
    from meshd.orbits.sky import find_city

    nodes = grid(91, start=T0 - 15 * MINUTE)
    cities = [find_city(name) for name in ("London", "Quito", "Sydney")]
    table = HEADER + "".join(segment(e.name, nodes, sgp4_states(e, nodes)) for e in (LOW, HIGH))
    policy = LinkPolicy(isl="nearest", min_elevation_deg=5.0)
    plans = [
        build_plan(sky_from_documents([Document("", text)], cities).sky, policy, T0, T0 + HOUR)
        for text in (table, omm(LOW, HIGH))
    ]
    edges: list[Any] = [
        sorted((*sorted((p.names[a], p.names[b])), *rest) for a, b, *rest in p.all_contacts())
        for p in plans
    ]
    assert len(edges[0]) == len(edges[1]) > 0
    for from_table, from_elements in zip(*edges, strict=True):
        assert from_table[:2] == from_elements[:2]
        assert all(
            abs(x - y) <= 1_000_000 for x, y in zip(from_table[2:], from_elements[2:], strict=True)
        )


def test_more_states_than_fit_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshd.orbits.sky.tables.STATES_MAX", 10)
    with pytest.raises(InputError) as caught:
        sky_from_documents([Document("", OEM)])
    assert caught.value.code == "ephemeris-too-large"


@pytest.mark.long
@given(st.booleans(), st.integers(0, 2_500), st.text(max_size=6))
def test_no_change_to_a_table_breaks_its_reader(operator: bool, at: int, change: str) -> None:
    text = OPERATOR if operator else OEM
    changed = text[:at] + change + text[at + len(change) :]
    try:
        parsed = read_document(Document(NAME, changed))
    except InputError:
        return
    if isinstance(parsed, Tabulated):
        positions, _ = Tables.of(parsed.segments).states(grid(3))
        assert positions.shape[2] == 3


@pytest.mark.long
def test_laser_links_from_tables_equal_those_from_elements() -> None:
    """Links agree up to the tables' ends, although the search for pairs looks half a day beyond."""
    from meshd.orbits.contacts import policy_for
    from meshd.orbits.contacts.policies.fitted import BLOCK_NS, select_pairs

    elements = [
        Elements(
            f"S{p}-{s}", 20 * p + s + 1, T0, 53.0, 18.0 * p, 1e-4, 0.0, 18.0 * s + 5 * p, 15.05
        )
        for p in range(20)
        for s in range(20)
    ]
    nodes = grid(8 * 60 + 1, start=T0 + HOUR)
    positions, velocities = Sgp4.of(elements).states(nodes)
    ends = int(nodes[0]), int(nodes[-1])
    states = np.concatenate([positions, velocities], axis=2)
    segments = [
        Segment(e.name, nodes, states[:, site], *ends, "hermite", 7, e.name)
        for site, e in enumerate(elements)
    ]
    tables = sky_from_parts(None, Tables.of(segments))
    catalog = sky_from_catalog(make_catalog((0, e) for e in elements))
    policy = policy_for(tables)
    for hours in (1, 5, 9):
        block = (T0 + hours * HOUR) // BLOCK_NS
        ours, theirs = (select_pairs(sky, policy, block).pairs for sky in (tables, catalog))
        assert theirs.size > 700
        assert np.intersect1d(ours, theirs).size > 0.9 * theirs.size
