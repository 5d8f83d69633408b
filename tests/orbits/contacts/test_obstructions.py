"""A station's obstruction map removes from the plan exactly the seconds that it hides."""

import json
import math

import numpy as np
import pytest
from PIL import Image
from skyfield.api import EarthSatellite, load, wgs84

from meshd.base.intake.places import split_places
from meshd.host.adapters.sky_files import load_stations
from meshd.host.adapters.user_files import expand_station_files
from meshd.orbits.contacts.explain import LinkGeometry
from meshd.orbits.contacts.link_policy import LinkPolicy, policy_with
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.sky import parse_catalog, sky_from_catalog, sky_from_preset
from meshd.orbits.sky.places import point_of
from protocols.errors import InputError
from protocols.types import HOUR, SECOND

ISS = (
    "1 25544U 98067A   14020.93268519  .00009878  00000-0  18200-3 0  5082",
    "2 25544  51.6498 109.4756 0003572  55.9686 274.8005 15.49815350868473",
)


def signal_quality():
    """Return a dish's map in which the north-east is blocked below 40 degrees."""
    quality = np.full((123, 123), -1.0)
    for row, column in np.ndindex(quality.shape):
        elevation = 90 - math.hypot(column - 61, 61 - row) * 80 / 61.5
        if elevation > 10:
            quality[row, column] = 0.0 if column > 61 > row and elevation < 40 else 1.0
    return quality


def response(**more):
    fields = {"numRows": 123, "numCols": 123, "snr": signal_quality().ravel().tolist(), **more}
    return json.dumps({"apiVersion": "32", "dishGetObstructionMap": fields})


def picture(mode):
    """Return the map in the colours that dish_obstruction_map.py uses for an image mode."""
    quality = signal_quality()
    known = 255 * (quality >= 0)
    level = 255 * quality.clip(0)
    bands = {"RGBA": (known, level, level, known), "RGB": (known, level, level)}
    bands |= {"LA": (level, known), "L": (level,)}
    return Image.merge(mode, [Image.fromarray(band.astype(np.uint8)) for band in bands[mode]])


@pytest.fixture
def roof(tmp_path):
    (tmp_path / "roof.json").write_text(response(maxThetaDeg=80, mapReferenceFrame="FRAME_EARTH"))
    return load_stations(["Roof=48.5,-123.4@roof.json"], tmp_path)[0]


@pytest.mark.long
def test_the_plan_lacks_the_seconds_in_which_skyfield_sees_the_satellite_behind_the_trees(roof):
    sky = sky_from_catalog(parse_catalog("ISS\n" + "\n".join(ISS)), [roof])
    policy = LinkPolicy(isl="nearest", min_elevation_deg=12)
    start = int(sky.satellites.epochs()[0]) // HOUR * HOUR
    plan = build_plan(sky, policy, start, start + 24 * HOUR)
    open_plan = build_plan(
        sky.with_stations([point_of("Roof=48.5,-123.4")]), policy, start, plan.end
    )
    passes = zip(open_plan.begin // SECOND + 1, open_plan.finish // SECOND, strict=True)
    seconds = np.concatenate([np.arange(*each) for each in passes])
    scale = load.timescale()
    times = scale.utc(1970, 1, 1 + seconds // 86_400, 0, 0, seconds % 86_400 + 0.5)
    seen = (EarthSatellite(*ISS) - wgs84.latlon(48.5, -123.4)).at(times).altaz()
    hidden = []
    for second, elevation, azimuth in zip(seconds, seen[0].degrees, seen[1].degrees, strict=True):
        at = int(second) * SECOND
        is_hidden = plan.open_contact(0, 1, at) is None
        if second % 20 == 0:
            reason = LinkGeometry.of(sky, policy, at).why_apart(0, 1)
            assert ("behind an obstruction of Roof" in (reason or "")) == is_hidden
        if abs(elevation - 40) > 1 and 2 < azimuth % 90 < 88:  # more than a pixel from an edge
            assert is_hidden == (azimuth < 90 and elevation < 40)
            hidden.append(is_hidden)
    assert 100 < sum(hidden) < len(hidden) - 100
    assert plan.sky_digest != open_plan.sky_digest


@pytest.mark.parametrize("mode", ["RGBA", "RGB", "LA"])
def test_a_picture_gives_the_same_map_as_the_response(tmp_path, roof, mode):
    (tmp_path / "site").mkdir()
    picture(mode).save(tmp_path / "site/roof.png")
    table = "name,lat,lon,Obstruction map\nRoof,48.5,-123.4,roof.png\nField,48,-123,\n"
    (tmp_path / "site/stations.csv").write_text(table)
    assert load_stations(["site/stations.csv"], tmp_path) == [roof, point_of("Field=48,-123")]


def test_the_sky_below_a_blocked_rim_is_blocked(roof):
    azimuth, elevation = np.meshgrid(np.arange(2.5, 360, 5), [-1, 5, 9.9, 10.1, 10.5, 12])
    assert (
        roof.obstructions.blocks(azimuth.ravel(), elevation.ravel()) == (azimuth.ravel() < 90)
    ).all()


def test_an_expanded_place_needs_no_file(tmp_path, roof):
    places = split_places(["London,Roof=48.5,-123.4@roof.json,Paris"])
    expanded = list(expand_station_files(places, tmp_path))
    (tmp_path / "roof.json").unlink()
    assert load_stations(split_places([",".join(expanded)]))[1] == roof


@pytest.mark.parametrize(
    ("write", "cause"),
    [
        (lambda path: path.write_text(response(mapReferenceFrame="FRAME_UT")), "FRAME_UT"),
        (lambda path: path.write_text(response(numRows=122, numCols=122)), "complete square"),
        (lambda path: path.write_text("{}"), "not an obstruction map"),
        (lambda path: path.write_text('{"snr":\n[1,,1]}'), "line 2, column 4"),
        (lambda path: path.write_bytes(b"\x89PNG\r\n\x1a\n"), "damaged"),
        (lambda path: picture("L").save(path, "PNG"), "--no-alpha"),
        (lambda path: picture("RGB").resize((123, 60)).save(path, "PNG"), "123 by 60"),
        (lambda path: Image.new("RGB", (123, 123), "blue").save(path, "PNG"), "colours"),
    ],
)
def test_a_map_that_cannot_be_trusted_is_refused_with_the_cause(tmp_path, write, cause):
    write(tmp_path / "map")
    with pytest.raises(InputError, match=cause):
        load_stations(["48.5,-123.4@map"], tmp_path)


def test_a_map_is_refused_where_it_would_be_ignored(roof):
    with pytest.raises(InputError, match="obstruction map of Roof"):
        policy_with(sky_from_preset("starlink-1", [roof]), {"isl": "lattice"})
    with pytest.raises(InputError, match="only a ground station"):
        point_of("48.5,-123.4@roof.png")
