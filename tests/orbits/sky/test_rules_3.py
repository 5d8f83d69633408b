"""Tests what version 3 of the sky rules reads and merges, and that version 2 stays as released."""

import json
import re
from dataclasses import replace

import numpy as np
import pytest

from meshd.base.intake.text import Document
from meshd.cli.sky_signing import _verify
from meshd.orbits.sky.frames import to_teme
from meshd.orbits.sky.proposal import Proposer
from meshd.orbits.sky.sources import LoadedSky, sky_from_documents, sky_from_update
from meshd.orbits.sky.timescale import DAY
from protocols.errors import InputError, MeshError, NotFound
from tests.orbits.sky.orbit_tables import (
    HEADER,
    HIGH,
    LOW,
    NAME,
    OPERATOR,
    T0,
    astropy_to,
    grid,
    omm,
    segment,
    sgp4_states,
)

FIELDS = dict(zip(*(line.split(",") for line in omm(LOW).splitlines()), strict=True))
"""The keywords of an OMM for `LOW`."""

KVN = "".join(f"{key} = {value}\n" for key, value in FIELDS.items())
"""An OMM for `LOW` in key = value notation."""

SEGMENT = "".join(["<segment>", *(f"<{k}>{v}</{k}>" for k, v in FIELDS.items()), "</segment>"])
"""A segment of an OMM for `LOW` in XML."""


def load(*texts: str, rules: int = 3) -> LoadedSky:
    documents = [Document(NAME if "UVW" in text else "file", text) for text in texts]
    return sky_from_documents(documents, rules=rules)


def oem(name: str, object_id: str, orbit=LOW, start: int = T0, frame: str = "TEME") -> str:
    instants = grid(6, start=start)
    text = HEADER + segment(name, instants, sgp4_states(orbit, instants), frame)
    return text.replace("2025-001A", object_id)


def test_elements_and_ephemeris_of_one_number_are_one_satellite_with_all_its_names() -> None:
    texts = omm(replace(LOW, name="STARLINK-36840 [DTC]", norad_id=100002), HIGH), OPERATOR
    loaded = load(*texts)
    assert loaded.sky.names == ("HIGH", "STARLINK-36840")
    (warning,) = loaded.warnings(T0)
    assert ": 1, such as STARLINK-36840 = STARLINK-36840 [DTC]" in warning
    for name in ("100002", "NORAD-100002", "starlink-36840 [dtc]"):
        assert loaded.sky.index_of(name) == 1
    assert loaded.sky.index_of("00002") == 0
    with pytest.raises(NotFound):
        loaded.sky.index_of("3")
    assert load(*texts, rules=2).sky.n_satellites == 3


def test_elements_link_a_number_to_a_designator() -> None:
    elements = KVN.replace("NORAD_CAT_ID = 1", "NORAD_CAT_ID = 100002\nOBJECT_ID = 2025-101A")
    sky = load(elements, OPERATOR, oem("THIRD", "2025-101A", start=T0 + DAY)).sky
    assert sky.n_satellites == 1 and sky.index_of("25101A") == sky.index_of("100002") == 0


@pytest.mark.parametrize(
    ("texts", "names"),
    [
        ((oem("A", "2025-101A"), oem("B", "2025-101A", start=T0 + DAY)), ("A",)),
        ((oem("A", "2025-101A"), oem("A", "2025-101B", HIGH)), ("A-2025-101A", "A-2025-101B")),
        ((oem("A", "2025-101A"), oem("B", "2025-101A", HIGH)), ("A", "B")),
        ((oem("A", "2025-101A") + oem("B", "2025-101A"),), ("A", "B")),
        ((oem("A", "UNKNOWN"), oem("B", "UNKNOWN")), ("A", "B")),
    ],
    ids=["one id", "one name", "far apart", "side by side in a file", "placeholders"],
)
def test_ids_decide_which_ephemerides_are_one_satellite(texts: tuple, names: tuple) -> None:
    sky = load(*texts).sky
    assert sky.names == names
    assert load(*reversed(texts)).sky.digest == sky.digest
    released = load(*texts, rules=2).sky
    assert (released.digest == sky.digest) == (released.names == names)


def test_every_segment_of_an_omm_is_a_satellite() -> None:
    second = SEGMENT.replace("LOW", "TWO").replace("ID>1<", "ID>2<")
    text = f"<omm><body>{SEGMENT}{second}</body></omm>"
    assert load(text).sky.names == ("LOW", "TWO")
    released = load(text, rules=2)
    assert released.sky.names == ("TWO",) and "1 are left out" in released.cautions[0]


@pytest.mark.parametrize(
    "text",
    [
        KVN + "INCLINATION = 54\n",
        f"<omm>{SEGMENT.replace('</segment>', '<INCLINATION>54</INCLINATION></segment>')}</omm>",
        json.dumps(FIELDS).replace("}", ', "INCLINATION": 54}'),
        oem("LOW", "1").replace("META_STOP", "REF_FRAME = ITRF\nMETA_STOP"),
    ],
    ids=["KVN", "XML", "JSON", "OEM"],
)
def test_keyword_with_two_values_is_refused(text: str) -> None:
    assert load(text, rules=2).sky.n_satellites == 1
    with pytest.raises(InputError, match="is given more than once"):
        load(text)


@pytest.mark.parametrize(
    "text",
    [KVN, f"<omm>{SEGMENT}</omm>", json.dumps(FIELDS), omm(LOW), oem("SAT-1D-2", "1"), OPERATOR],
    ids=["KVN", "XML", "JSON", "CSV", "OEM", "operator"],
)
def test_fortran_exponents_give_the_same_satellite(text: str) -> None:
    fortran = re.sub(
        r"(?<![:\d])(\d{1,4}\.\d+)(?:e(-\d+))?", lambda m: f"{m[1]}D{m[2] or '+00'}", text
    )
    loaded = load(fortran)
    assert not loaded.refused and loaded.sky.digest == load(text).sky.digest
    with pytest.raises(InputError):
        load(fortran, rules=2)


@pytest.mark.parametrize(
    "text", [KVN + "MEAN_ELEMENT_THEORY = TLE\n", oem("LOW", "1", frame="TOD")], ids=["TLE", "TOD"]
)
def test_rules_2_refuse_what_their_release_refused(text: str) -> None:
    assert load(text, omm(HIGH)).sky.n_satellites == 2
    assert load(text, omm(HIGH), rules=2).sky.n_satellites == 1


@pytest.mark.long
def test_true_of_date_agrees_with_the_iau_model_in_erfa() -> None:
    erfa = pytest.importorskip("erfa")
    instants = grid(3)
    states = sgp4_states(LOW, instants)
    celestial = astropy_to("GCRF", instants, states)
    for epoch in (None, T0 - 1_000 * DAY):
        matrix = erfa.pnm06a(2_440_587.5, (epoch or T0) / DAY)
        of_date = celestial[:, :3] @ matrix.T, celestial[:, 3:] @ matrix.T
        positions, _ = to_teme("TOD", instants, *of_date, epoch)
        assert positions == pytest.approx(states[:, :3], abs=2e-3)
        assert np.abs(of_date[0] - states[:, :3]).max() > 0.02


def test_nasas_spelling_of_a_designator_names_the_same_satellite() -> None:
    elements = f"{KVN}OBJECT_ID = 1998-067A\n"
    sky = load(elements, oem("ISS", "1998-067-A"), rules=5).sky
    assert sky.names == ("ISS",) and sky.index_of("1998-067-A") == 0
    assert sky.digest == load(elements, oem("ISS", "1998-067A"), rules=5).sky.digest


def test_rules_4_take_nasas_spelling_for_another_designator() -> None:
    elements = f"{KVN}OBJECT_ID = 1998-067A\n"
    for other in (oem("Station", "1998-067-A"), f"{KVN}OBJECT_ID = 1998-067-A\n"):
        assert [load(elements, other, rules=rules).sky.n_satellites for rules in (4, 5)] == [2, 1]


@pytest.mark.parametrize(
    "text", ['{"error": "Log in"}', '[{"error": "Log in"}]', '{"errors": [{"detail": "Log in"}]}']
)
def test_a_saved_error_of_a_service_is_quoted(text: str) -> None:
    with pytest.raises(InputError, match="instead of data: 'Log in'"):
        load(text)


@pytest.mark.parametrize(("rules", "count"), [(3, 2), (4, 2), (5, 1)])
def test_an_update_is_read_and_signed_under_the_rules_of_its_mesh(rules: int, count: int) -> None:
    texts = {"a": f"{KVN}OBJECT_ID = 1998-067A\n", "b": oem("Station", "1998-067-A")}
    proposer = Proposer(load(*texts.values(), rules=rules).sky, T0)
    proposer.take_orbits(sky_from_update(texts, rules), complete=True)
    changes = proposer.proposal.changes
    assert len(proposer.proposal.unchanged) == len(changes) == count
    _verify({"documents": texts}, T0, lambda intent: intent.check(changes))
    with pytest.raises(MeshError, match="not asked for"):
        _verify({"documents": {"a": KVN}}, T0, lambda intent: intent.check(changes))
