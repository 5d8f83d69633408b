"""Messages and Foster's method are compared with closed forms and with NASA's test cases."""

import csv
import re

import numpy as np
import pytest
from scipy.stats import ncx2

from meshd.host.offline_conjunctions import assess_files
from meshd.queries.conjunctions.messages import parse_messages
from meshd.queries.conjunctions.probability import assess, integrate_disc
from protocols.errors import InputError
from tests import outside_data
from tests.queries.conjunctions.sample import MESSAGE, as_xml

CASES = outside_data.path("data/cara")

# With equal errors on both axes, the squared distance has a noncentral chi-squared distribution.
PROBABILITY = ncx2.cdf((10 / 40) ** 2, 2, (50 / 40) ** 2)


def assessed(text):
    return [assess(message, message.radius_m) for message in parse_messages(text)]


@pytest.mark.parametrize("sigma", [0.001, 0.3, 5, 1e4])
@pytest.mark.parametrize("direction", [0.0, 0.8, np.pi / 2])
@pytest.mark.parametrize("sigmas_outside", [-3, 0, 9])
def test_the_integral_matches_the_closed_form_for_round_errors(sigma, direction, sigmas_outside):
    miss = 10 + sigmas_outside * sigma
    mean = miss * np.array([np.cos(direction), np.sin(direction)])
    expected = ncx2.cdf((10 / sigma) ** 2, 2, (miss / sigma) ** 2)
    found = integrate_disc(mean, np.array([sigma, sigma]), 10)
    assert found == pytest.approx(expected, rel=1e-6, abs=0)


@pytest.mark.long
@outside_data.needs("data/cara/expected.csv", "data/cara/*.cdm")
def test_nasas_cases_match_and_those_that_nasa_flags_have_a_warning():
    with (CASES / "expected.csv").open() as file:
        expected = {row["Conjunction_ID"]: row for row in csv.DictReader(file)}
    found = assess_files([str(path) for path in CASES.glob("*.cdm")], None)
    assert len(found) == len(expected) == 53
    for each in found:
        row = expected[each.message_id]
        assert each.probability == pytest.approx(float(row["Pc2D"]), rel=1e-6, abs=0)
        assert bool(each.warnings) == (row["ViolationsPc2D"] != "0")


@pytest.mark.parametrize(
    "text",
    [
        MESSAGE,
        as_xml(MESSAGE),
        re.sub(r" \[(k?m.*)\]", "", MESSAGE),
        MESSAGE.replace("800.0", "8.0D+02"),
        MESSAGE.replace("TEME", "EME2000"),
        MESSAGE.replace("COMMENT HBR = 10 [m]\n", "").replace("REF_", "HBR = 5 [m]\nREF_"),
    ],
)
def test_every_form_of_a_message_gives_the_same_probability(text):
    (assessment,) = assessed(text)
    assert assessment.probability == pytest.approx(PROBABILITY, rel=1e-6)
    assert (round(assessment.miss_m), assessment.warnings) == (50, ())


def test_an_earth_fixed_velocity_gets_the_earths_rotation():
    (message,) = parse_messages(MESSAGE.replace("TEME", "ITRF"))
    assert np.linalg.norm(message.first.velocity_m_s) == pytest.approx(7_500 + 510.45, abs=0.01)


def test_all_messages_of_a_file_are_read():
    assert len(assessed(MESSAGE + "\n" + MESSAGE)) == 2


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        ("7000.00 [km]", "7000000 [m]", r"line 12: X is in \[m\]"),
        ("7000.00", "7000,00", "line 12: X is '7000,00 .km.', which is not a number"),
        ("CT_T = 800.0 [m**2]\n", "", "line 8: .* has no CT_T"),
        ("Y = 0.0 [km]\n", "Y = 0.0 [km]\nY = 1.0 [km]\n", "line 14: Y is repeated"),
        ("ORIGINATOR =", "ORIGINATOR", "line 3: 'ORIGINATOR EXAMPLE' is not of the form"),
        ("HBR = 10", "HBR = -1", "line 7: the hard-body radius must be positive"),
        ("CCSDS_CDM_VERS", "CCSDS_OMM_VERS", "give orbital elements with --catalog"),
    ],
)
def test_a_fault_is_refused_with_its_line(old, new, complaint):
    with pytest.raises(InputError, match=complaint):
        parse_messages(MESSAGE.replace(old, new, 1))


def test_a_message_without_errors_has_no_probability():
    (assessment,) = assessed(MESSAGE.replace("800.0", "0.0"))
    assert assessment.probability is None
    assert assessment.warnings == ("the combined covariance is not positive definite",)


def test_states_that_contradict_the_stated_miss_distance_are_reported():
    (assessment,) = assessed(MESSAGE.replace("7000.05", "7000.5"))
    assert "500 m apart, but the message gives a miss distance of 50 m" in assessment.warnings[0]


def test_a_missing_radius_must_be_given(tmp_path):
    path = tmp_path / "event.cdm"
    path.write_text(MESSAGE.replace("COMMENT HBR = 10 [m]\n", ""))
    with pytest.raises(InputError, match="--radius-m"):
        assess_files([str(path)], None)
    assert assess_files([str(path)], 10)[0].probability == pytest.approx(PROBABILITY, rel=1e-6)
