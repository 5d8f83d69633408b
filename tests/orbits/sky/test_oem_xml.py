"""Tests that OEM XML from an independent writer loads, and that errors report their line."""

import re
from pathlib import Path

import numpy as np
import pytest

from meshd.orbits.sky.formats.detect import Document, format_of, read_document
from meshd.orbits.sky.formats.oem import parse_oem, parse_oem_xml
from meshd.orbits.sky.tables import Tables, Tabulated
from protocols.errors import InputError
from protocols.types import MINUTE
from tests.orbits.sky.orbit_tables import (
    HEADER,
    LAGRANGE_9,
    LOW,
    T0,
    grid,
    random_instants,
    segment,
    sgp4_states,
)


@pytest.fixture
def notations(tmp_path: Path) -> tuple[str, str]:
    """Return a two-segment OEM in key = value notation, and in XML from the `oem` package."""
    oem = pytest.importorskip("oem")
    nodes = grid(31)
    halves = (nodes[:16], nodes[15:])
    parts = (
        segment("LOW", half, sgp4_states(LOW, half), "EME2000", more=LAGRANGE_9) for half in halves
    )
    kvn = tmp_path / "a.oem"
    xml = tmp_path / "a.xml"
    kvn.write_text(HEADER + "".join(parts))
    oem.OrbitEphemerisMessage.open(kvn).save_as(xml, file_format="xml")
    return kvn.read_text(), xml.read_text()


@pytest.mark.long
def test_both_notations_give_the_same_states(notations: tuple[str, str]) -> None:
    kvn, xml = notations
    assert format_of(xml)[0].name == "OEM in XML"
    document = read_document(Document("a.xml", xml))
    assert isinstance(document, Tabulated)
    from_xml = Tables.of(document.segments)
    from_kvn = Tables.of(parse_oem(kvn).segments)
    assert from_xml.names == from_kvn.names == ("LOW",)
    at = random_instants()
    at = at[at < T0 + 30 * MINUTE]
    for ours, expected in zip(from_xml.states(at), from_kvn.states(at), strict=True):
        assert at.size >= 5 and np.isfinite(ours).all()
        assert np.allclose(ours, expected, rtol=0, atol=1e-6, equal_nan=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after", "code"),
    [
        ("<CENTER_NAME>EARTH", "<CENTER_NAME>MARS", "bad-oem"),
        ("<REF_FRAME>EME2000", "<REF_FRAME>MOON_ME", "bad-frame"),
        ("<X>", "<X>x", "bad-number"),
        ("<X_DOT>", "<X_DOTS>", "bad-xml"),
        ("<TIME_SYSTEM>UTC", "<TIME_SYSTEM>MARS", "bad-time-system"),
    ],
)
def test_an_unusable_segment_is_refused_alone(
    notations: tuple[str, str], before: str, after: str, code: str
) -> None:
    xml = notations[1]
    bare = xml.replace(' units="km"', "").replace(' units="km/s"', "")
    assert before in bare
    broken = bare.replace(before, after, 1)
    if code == "bad-xml":
        with pytest.raises(InputError) as refused:
            parse_oem_xml(broken)
        assert refused.value.code == code
        return
    parsed = parse_oem_xml(broken)
    assert [s.name for s in parsed.segments] == ["LOW"]
    assert [(r.name, r.code) for r in parsed.refused] == [("LOW", code)]
    assert 0 < parsed.refused[0].line <= xml.count("\n") + 1


def test_coordinates_in_metres_are_refused(notations: tuple[str, str]) -> None:
    xml = (
        notations[1]
        .replace("<X>", '<X units="m">', 1)
        .replace('<X units="km">', '<X units="m">', 1)
    )
    with pytest.raises(InputError, match="X in m, not km"):
        parse_oem_xml(xml)


def test_entities_are_not_expanded() -> None:
    with pytest.raises(InputError, match="entities") as refused:
        parse_oem_xml('<!DOCTYPE x [<!ENTITY a "b">]><oem>&a;</oem>')
    assert refused.value.code == "bad-xml"


def test_a_state_without_a_coordinate_is_refused(notations: tuple[str, str]) -> None:
    parsed = parse_oem_xml(re.sub(r"<Z\b[^>]*>[^<]*</Z>", "", notations[1], count=1))
    assert [(r.name, r.code) for r in parsed.refused] == [("LOW", "bad-number")]


def test_a_message_without_states_is_refused() -> None:
    with pytest.raises(InputError) as refused:
        parse_oem_xml("<oem><body><segment><metadata/></segment></body></oem>")
    assert refused.value.code == "empty-ephemeris"
