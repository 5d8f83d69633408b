"""`meshd conjunctions` prints what it finds, and refuses options that it would not use."""

import json

import pytest

from tests.cli.conftest import meshd
from tests.queries.conjunctions.sample import MESSAGE

pytestmark = pytest.mark.long


def crossing(path, *objects):
    """Write orbits that cross the equator at one point, given as (number, inclination)."""
    common = {
        "EPOCH": "2026-06-28T12:00:00",
        "MEAN_MOTION": 15,
        "ECCENTRICITY": 0,
        "RA_OF_ASC_NODE": 0,
        "ARG_OF_PERICENTER": 0,
        "MEAN_ANOMALY": 350,
    }
    path.write_text(
        json.dumps([common | {"NORAD_CAT_ID": n, "INCLINATION": i} for n, i in objects])
    )
    return str(path)


def test_objects_of_against_are_not_screened_against_each_other(tmp_path):
    ours = crossing(tmp_path / "ours.json", (7, 80))
    others = crossing(tmp_path / "others.json", (5, 90), (7, 80), (9, 100))
    run = meshd("conjunctions", "--catalog", ours, "--against", others, "--for", "10m", "--json")
    found = run.json["conjunctions"]
    pairs = sorted((each["first"]["norad_id"], each["second"]["norad_id"]) for each in found)
    assert (run.json["objects"], pairs) == (3, [(5, 7), (7, 9)])
    assert {each["tca"][:16] for each in found} == {"2026-06-28T12:02"}  # 10 degrees take 160 s


def test_an_unreliable_probability_is_marked(tmp_path):
    path = tmp_path / "event.cdm"
    path.write_text(MESSAGE.replace("7000.05", "7000.1"))
    run = meshd("conjunctions", str(path))
    assert "(unreliable)" in run.out
    assert "100 m apart" in run.err


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        ((), "give either"),
        (("a.cdm", "--for", "1h"), "--for applies only to --catalog"),
        (("--catalog", "a.tle", "--radius-m", "5"), "--radius-m applies only to"),
        (("--catalog", "a.tle", "--within-km", "101"), "at most 100"),
    ],
)
def test_an_unusable_option_is_refused(arguments, complaint):
    run = meshd("conjunctions", *arguments)
    assert run.code == 2
    assert complaint in run.err
