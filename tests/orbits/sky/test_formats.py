"""Tests that every format yields the same elements, and that an independent parser agrees."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sgp4 import omm as other
from sgp4.api import WGS72, Satrec

from meshd.orbits.sky import Catalog, parse_catalog, parse_tle
from meshd.orbits.sky.formats.detect import FORMATS, format_of
from meshd.orbits.sky.formats.tle import checksum
from meshd.orbits.sky.propagate import satrec
from meshd.orbits.sky.timescale import parse_ccsds_time
from protocols.errors import InputError
from tests import outside_data
from tests.orbits.sky.omm_writers import (
    FIELDS,
    MESSAGES,
    WRITERS,
    as_csv,
    as_kvn,
)


def test_every_format_reads_the_same_elements_back() -> None:
    read = {name: parse_catalog(write(MESSAGES)) for name, write in WRITERS.items()}
    for name, catalog in read.items():
        assert format_of(WRITERS[name](MESSAGES))[0].name == name
        assert catalog.refused == ()
        assert catalog == read["OMM in JSON"]
    for e, message in zip(read["OMM in JSON"].elements, MESSAGES, strict=True):
        assert (e.name, e.norad_id) == (message["OBJECT_NAME"], message["NORAD_CAT_ID"])
        assert e.epoch == parse_ccsds_time(message["EPOCH"])
        assert (e.inclination_deg, e.mean_motion_rev_day, e.bstar) == (
            message["INCLINATION"],
            message["MEAN_MOTION"],
            message["BSTAR"],
        )


@pytest.mark.parametrize("name", ["OMM in XML", "OMM in CSV"])
def test_the_sgp4_package_reads_the_same(name: str) -> None:
    text = WRITERS[name](MESSAGES)
    parse = other.parse_xml if name == "OMM in XML" else other.parse_csv
    theirs = list(parse(io.StringIO(text)))
    for e, fields in zip(parse_catalog(text).elements, theirs, strict=True):
        record = Satrec()
        other.initialize(record, fields | {"NORAD_CAT_ID": 1}, WGS72)
        ours = satrec(e)
        for field in ("ecco", "inclo", "nodeo", "argpo", "mo", "no_kozai", "bstar"):
            assert getattr(ours, field) == pytest.approx(getattr(record, field), rel=1e-14, abs=0)
        assert ours.jdsatepoch + ours.jdsatepochF == record.jdsatepoch + record.jdsatepochF
        for expected, computed in zip(
            record.sgp4_tsince(90.0), ours.sgp4_tsince(90.0), strict=True
        ):
            assert computed == pytest.approx(expected, abs=1e-6)


def test_a_tle_and_its_omm_are_the_same_orbit() -> None:
    tle = parse_tle(
        "1 25544U 98067A   14020.93268519  .00009878  00000-0  18200-3 0  5082\n"
        "2 25544  51.6498 109.4756 0003572  55.9686 274.8005 15.49815350868473\n"
    ).elements[0]
    values = (
        tle.name,
        "1998-067A",
        "2014-01-20T22:23:04.000416",
        15.49815350,
        0.0003572,
        51.6498,
        109.4756,
        55.9686,
        274.8005,
        0,
        "U",
        25544,
        508,
        86847,
        1.82e-4,
        9.878e-5,
        0.0,
    )
    (omm,) = parse_catalog(as_kvn([dict(zip(FIELDS, values, strict=True))])).elements
    from_tle = satrec(tle)
    from_omm = satrec(omm)
    assert from_omm.sgp4_tsince(1_440.0)[1] == pytest.approx(
        from_tle.sgp4_tsince(1_440.0)[1], abs=1e-4
    )


def parse_changed(text: str, at: str, instead: str) -> tuple[Catalog, int]:
    """Parse `text` with `at` replaced by `instead`; return the catalogue and the changed line."""
    assert text.count(at) == 1
    return parse_catalog(text.replace(at, instead)), text[: text.index(at)].count("\n") + 1


@pytest.mark.parametrize("name", sorted(WRITERS))
def test_a_bad_message_is_refused_with_the_line_it_begins_on(name: str) -> None:
    text = WRITERS[name](MESSAGES)
    catalog, fault = parse_changed(text, "87.9", '"87.x"' if name == "OMM in JSON" else "87.x")
    (refused,) = catalog.refused
    assert [e.name for e in catalog.elements] == ["ISS (ZARYA)", "FAR"]
    assert (refused.name, refused.code) == (MESSAGES[1]["OBJECT_NAME"], "bad-number")
    assert "INCLINATION" in refused.reason
    lines = text.splitlines()
    opening = {"OMM in JSON": "{", "OMM in XML": "<omm", "OMM in KVN": "CCSDS_OMM_VERS"}
    mark = opening.get(name, '"LATE')
    begins = [n for n, line in enumerate(lines, 1) if line.strip().startswith(mark) and n <= fault]
    assert refused.line == begins[-1]


@pytest.mark.parametrize("name", ["OMM in CSV", "OMM in KVN", "OMM in XML"])
def test_elements_for_other_theories_are_refused(name: str) -> None:
    for key, value in (("EPHEMERIS_TYPE", 4), ("NORAD_CAT_ID", "T0002x"), ("BSTAR", "nan")):
        bad = [MESSAGES[0] | {key: value}, *MESSAGES[1:]]
        catalog = parse_catalog(WRITERS[name](bad))
        assert [r.name for r in catalog.refused] == ["ISS (ZARYA)"]
    text = as_kvn(MESSAGES[:2]).replace("META_START", "META_START\nREF_FRAME = EME2000")
    assert [r.code for r in parse_catalog(text).refused] == ["bad-omm"]


def test_empty_optional_fields_are_left_out_not_wrong() -> None:
    bare = [MESSAGES[0] | {"BSTAR": "", "MEAN_MOTION_DOT": "", "EPHEMERIS_TYPE": ""}]
    (e,) = parse_catalog(as_csv(bare)).elements
    assert (e.bstar, e.ndot) == (0.0, 0.0)


def test_a_row_of_another_length_is_refused() -> None:
    lines = as_csv(MESSAGES).splitlines()
    catalog = parse_catalog("\n".join([*lines[:2], "a,b", *lines[2:]]))
    assert [(r.line, r.reason) for r in catalog.refused] == [
        (3, "2 columns where the first row has 17")
    ]


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ('[{"a": 1},\n{"b": ]', "bad-json"),
        ("[" * 100_000, "bad-json"),
        ('[{"a": 1}] more', "bad-json"),
        ("<ndm><omm></ndm>", "bad-xml"),
        ('<!DOCTYPE x [<!ENTITY a "b">]><ndm>&a;</ndm>', "bad-xml"),
        ('NORAD_CAT_ID,MEAN_MOTION\n"1,2\n', "bad-csv"),
        ("", "empty-catalog"),
        ("<ndm/>", "empty-catalog"),
        ("[]", "empty-catalog"),
    ],
)
def test_a_broken_document_is_an_error(text: str, code: str) -> None:
    with pytest.raises(InputError) as caught:
        parse_catalog(text)
    assert caught.value.code == code


def test_blank_lines_and_a_byte_order_mark_do_not_move_the_lines() -> None:
    text = as_kvn([MESSAGES[0], MESSAGES[1] | {"MEAN_MOTION": -1}])
    line = text.splitlines().index("CCSDS_OMM_VERS = 2.0", 1) + 1
    assert [r.line for r in parse_catalog(f"\ufeff\n\n{text}").refused] == [line + 2]


@pytest.mark.long
@given(st.sampled_from(sorted(WRITERS)), st.integers(0, 4_000), st.text(max_size=4))
def test_no_change_to_a_document_breaks_its_reader(name: str, at: int, change: str) -> None:
    text = WRITERS[name](MESSAGES)
    try:
        catalog = parse_catalog(text[:at] + change + text[at + len(change) :])
    except InputError:
        return
    assert catalog.elements


@pytest.mark.parametrize(
    ("text", "same"),
    [
        ("2026-179T12:00:00", "2026-06-28T12:00:00Z"),
        ("2024-366T00:00:00.25Z", "2024-12-31T00:00:00.250000"),
        ("2026-06-28T12:00:00.0000000005", "2026-06-28T12:00:00.000000001"),
    ],
)
def test_ccsds_times(text: str, same: str) -> None:
    assert parse_ccsds_time(text) == parse_ccsds_time(same)


@pytest.mark.parametrize(
    "text", ["2026-000T00:00:00", "2026-13-01T00:00:00", "2026-06-28", "2026-06-28T24:00:00"]
)
def test_bad_ccsds_times_are_refused(text: str) -> None:
    with pytest.raises(InputError):
        parse_ccsds_time(text)


def resum(line: str) -> str:
    return line[:68] + str(checksum(line))


@pytest.mark.long
@outside_data.needs(outside_data.STARLINK)
def test_three_bad_sets_of_the_real_catalogue_cost_three() -> None:
    lines = outside_data.path(outside_data.STARLINK).read_text().splitlines()
    lines[3 * 100 + 1] = lines[3 * 100 + 1][:40]
    lines[3 * 5_000 + 2] = lines[3 * 5_000 + 2][:-1] + "x"
    last = lines[3 * 8_324 + 2]
    lines[3 * 8_324 + 2] = resum(last[:9] + "x" + last[10:])
    catalog = parse_catalog("\n".join(lines))
    assert len(catalog.elements) == 8_322
    assert [r.line for r in catalog.refused] == [302, 15_003, 24_975]


def test_a_text_of_no_format_is_quoted_beside_those_that_there_are() -> None:
    with pytest.raises(InputError, match="it begins with 'anything'") as caught:
        format_of("anything\nelse")
    assert all(each.name in caught.value.message for each in FORMATS)
