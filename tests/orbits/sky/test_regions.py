"""Tests named regions and GeoJSON outlines, against shapely (GEOS) and brute force."""

import json
import math
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest
import shapely
from shapely.geometry import mapping, shape

from meshd.base.names import fold
from meshd.host.adapters.region_files import GEOJSON_BYTES_MAX, read_outline
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import read_job
from meshd.host.jobfiles.validate import spec_faults
from meshd.orbits.contacts.coverage import coverage_along, region_margin
from meshd.orbits.contacts.trajectory import make_trajectory
from meshd.orbits.sky.cities import CITIES, find_city
from meshd.orbits.sky.formats.geojson import parse_geojson
from meshd.orbits.sky.outline import (
    buffered_outline,
    decode_outline,
    decode_rings,
    encode_outline,
    unit_vectors,
)
from meshd.orbits.sky.regions import find_region, named_outlines
from meshd.orbits.sky.sky import sky_from_preset
from meshd.orbits.sky.stations import ecef_km, to_inertial
from meshd.orbits.sky.timescale import parse_time
from protocols.errors import InputError, NotFound
from protocols.jobspec import OUTLINE_CHARS_MAX, AreaSpec, JobSpec, RegionSpec
from protocols.types import HOUR, SECOND

START = parse_time("2026-01-01T00:00:00Z", 0)
"""The instant at which satellites and cities are located."""

POINTS = np.random.default_rng(1).uniform((-180, -90), (180, 90), (4_000, 2)).T
"""Random longitudes and latitudes."""


def polygon(*rings: list[list[float]]) -> dict[str, Any]:
    return {"type": "Polygon", "coordinates": rings}


def box(west: float, south: float, east: float, north: float) -> list[list[float]]:
    return [[west, south], [east, south], [east, north], [west, north], [west, south]]


def differences(document: dict[str, Any], expected: Any) -> int:
    """Count the points on which meshd and shapely disagree. `expected` may extend to 540 east."""
    x, y = POINTS
    inside = decode_outline(parse_geojson(json.dumps(document), "test", 0.0)).contains(x, y)
    truth = shapely.contains_xy(expected, x, y) | shapely.contains_xy(expected, x + 360, y)
    assert truth.any()
    return int(np.sum(inside != truth))


@pytest.mark.parametrize("seed", range(20))
def test_membership_of_random_polygons_with_holes_agrees_with_shapely(seed: int) -> None:
    rng = np.random.default_rng(seed)
    corners = rng.uniform((-60, -80), (60, 80), (60, 2)) + np.array([rng.uniform(0, 300), 0])
    hull = shapely.concave_hull(shapely.multipoints(corners), 0.3, allow_holes=True)
    expected = shapely.set_precision(hull, 0.001)
    written = shapely.reverse(expected) if seed % 2 else expected
    wrapped = shapely.transform(written, lambda xy: (xy + 180) % 360 - 180)
    assert differences(mapping(wrapped), expected) == 0


@pytest.mark.parametrize(
    ("ring", "bounds"),
    [
        (box(170, -30, -160, 30), (170, -30, 200, 30)),
        (box(170, -30, 200, 30), (170, -30, 200, 30)),
        (box(-180, -20, 180, 20), (-180, -20, 180, 20)),
        (box(-180, -20, 100, 20), (-180, -20, 100, 20)),
        (box(-180, 66, 180, 90), (-180, 66, 180, 90)),
        (box(-180, -90, 180, 90), (-180, -90, 180, 90)),
        (box(0, -20, 360, 20), (0, -20, 360, 20)),
        ([[0, 70], [90, 70], [180, 70], [-90, 70]], (-180, 70, 180, 90)),
        ([[0, -60], [120, -60], [-120, -60], [0, -60]], (-180, -90, 180, -60)),
        ([[x, 70] for x in (180, 90, 0, -90, -180, 180)], (-180, 70, 180, 90)),
    ],
)
def test_rings_across_the_date_line_and_around_a_pole(ring: Any, bounds: Any) -> None:
    assert differences(polygon(ring), shapely.box(*bounds)) == 0


def warnings_of(document: dict[str, Any]) -> list[str]:
    warnings: list[str] = []
    parse_geojson(json.dumps(document), "f", 0.0, warnings.append)
    return warnings


@pytest.mark.parametrize(
    ("ring", "bounds", "taken"),
    [
        (box(100, -50, 290, 60), (100, -50, 290, 60), ""),
        (box(-20, -50, 200, 60)[::-1], (-20, -50, 200, 60), ""),
        (box(-260, -50, -70, 60), (100, -50, 290, 60), ""),
        (box(-200, -50, 200, 60), (-180, -50, 180, 60), ""),
        (box(-180, -20, 100, 20)[::-1], (-180, -20, 100, 20), ""),
        (box(170, -30, 200, 30), (170, -30, 200, 30), ""),
        ([[0, -60], [120, -60], [-120, -60]], (-180, -90, 180, -60), ""),
        (box(100, -50, 290, 60)[::-1], (100, -50, 290, 60), "190 degrees as written"),
        (box(-100, -50, 100, 60), (-100, -50, 100, 60), "200 degrees as written"),
        (box(-179, -60, 179, 60), (-179, -60, 179, 60), "358 degrees as written"),
        (box(10, -30, 350, 30), (10, -30, 350, 30), "340 degrees as written"),
        (box(120, -30, -70, 30), (120, -30, 290, 30), "170 degrees across the date line"),
        (box(350, -30, 10, 30), (-10, -30, 10, 30), "20 degrees across Greenwich"),
    ],
)
def test_a_wide_box_is_read_as_meant_with_a_warning_if_it_is_ambiguous(
    ring: Any, bounds: Any, taken: str
) -> None:
    assert differences(polygon(ring), shapely.box(*bounds)) == 0
    found = [f"is taken to span {taken}" in line for line in warnings_of(polygon(ring))]
    assert found == ([True] if taken else [])


@pytest.mark.parametrize(
    "rings",
    [
        [[[-100, 0], [100, 0], [0, 50]]],
        [[[-100, -10], [100, -10], [90, 40], [-90, 40]]],
        [[[-170, -50], [168, -52], [171, 60], [-169, 61]]],
        [box(100, -50, 300, 60), box(105, -20, 295, 20)],
        [box(-180, -90, 180, 90), box(-100, -20, 100, 20)[::-1]],
    ],
)
def test_a_wide_polygon_that_follows_the_rfc_is_read_as_shapely_reads_it(rings: Any) -> None:
    assert differences(polygon(*rings), shapely.Polygon(rings[0], rings[1:])) == 0


def test_a_ring_that_would_cross_itself_as_written_is_not_ambiguous() -> None:
    ring = [[150, -10], [170, 10], [-170, 10], [-170, 30], [170, 30], [150, 50]]
    expected = shapely.Polygon([(x % 360, y) for x, y in ring])
    assert differences(polygon(ring), expected) == 0
    assert not warnings_of(polygon(ring))


def test_features_without_geometry_are_skipped_with_one_warning() -> None:
    geometries = [None, polygon(box(0, 0, 60, 60)), {"type": "Point", "coordinates": []}]
    features = [{"type": "Feature", "geometry": each} for each in geometries]
    document = {"type": "FeatureCollection", "features": features}
    assert differences(document, shapely.box(0, 0, 60, 60)) == 0
    assert warnings_of(document) == ["f: skipped 2 features that have no geometry"]


def test_overlapping_features_are_united() -> None:
    parts = [polygon(box(0, 0, 60, 60), box(10, 10, 50, 50)), polygon(box(30, 30, 90, 80))]
    features = [{"type": "Feature", "geometry": part} for part in parts]
    document = {"type": "FeatureCollection", "features": features}
    assert differences(document, shapely.union_all([shape(part) for part in parts])) == 0


@pytest.mark.parametrize("name", ["germany", "fiji", "antarctica", "russia", "pacific-ocean"])
def test_distance_to_a_named_outline_agrees_with_brute_force(name: str) -> None:
    text = next(row.outline for row in named_outlines() if row.name == name)
    rings = [shapely.LinearRing(ring / 1e3) for ring in decode_rings(text)]
    x, y = POINTS[:, :300]
    inside = sum(shapely.contains_xy(shapely.Polygon(ring), x, y) for ring in rings) % 2
    border = unit_vectors(*shapely.get_coordinates(shapely.segmentize(rings, 0.1)).T)
    away_km = 6_371.0088 * np.arccos((unit_vectors(x, y) @ border.T).max(axis=1))
    expected = np.clip(1_000 + np.where(inside, away_km, -away_km), -500, 500)
    assert buffered_outline(text, 1_000.0).margin_km(x, y, 500) == pytest.approx(expected, abs=0.3)


@pytest.mark.parametrize(
    ("name", "inside", "outside"),
    [
        ("Europe", "Moscow", "Beijing"),
        ("GERMANY", "Berlin", "Paris"),
        ("USA", "Chicago", "Mexico City"),
        ("the United Kingdom", "London", "Paris"),
        ("South America", "Bogotá", "Madrid"),
        ("Côte d'Ivoire", "Abidjan", "Accra"),
    ],
)
def test_a_named_region_contains_its_cities(name: str, inside: str, outside: str) -> None:
    instants = np.array([START])
    above = 1.1 * to_inertial(ecef_km([find_city(inside), find_city(outside)]), instants)[0]
    assert (region_margin(find_region(name, 0.0), above, instants) >= 0).tolist() == [True, False]


def test_every_city_keeps_its_meaning_and_no_two_regions_share_a_name() -> None:
    for name, latitude, longitude in CITIES:
        assert find_region(name) == RegionSpec(latitude, longitude)
    names = [name for row in named_outlines() for name in (row.name, *row.aliases)]
    assert len(names) == len(set(map(fold, names)))
    with pytest.raises(NotFound, match="did you mean germany"):
        find_region("Germny")


@pytest.mark.parametrize("name", ["europe", "sunlit"])
@pytest.mark.long
def test_passes_agree_with_a_test_at_every_tenth_second(name: str) -> None:
    trajectory = make_trajectory(sky_from_preset("iridium"), START, START + HOUR)
    region = find_region(name)
    times = coverage_along(trajectory, region)
    instants = np.arange(START, START + HOUR, 10 * SECOND)
    for site in range(0, 66, 6):
        positions = trajectory.site_positions_km(np.full(instants.size, site), instants)
        listed = [times.until(site, at) is not None for at in instants.tolist()]
        assert listed == (region_margin(region, positions, instants) >= 0).tolist()


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ("{", "not valid JSON"),
        ("[" * 100_000, "not valid JSON"),
        ([], "expected a GeoJSON object"),
        ({"type": "Point", "coordinates": [0, 0]}, "contains a 'Point'"),
        ({"type": "FeatureCollection", "features": []}, "no polygon"),
        ({"type": "Feature", "geometry": None}, "no geometry"),
        (polygon(box(10, 100, 20, 120)), r"write \[longitude, latitude\]"),
        (polygon(box(0, 0, math.nan, 1)), "out of range"),
        (polygon([[0, 0], [1, 1], [0, 0]]), "three different positions"),
        ({"type": "Polygon", "coordinates": [[0, 0], [1, 1]]}, "must be a list"),
        (polygon(box(0, 0, 1, 1)) | {"crs": {"properties": {"name": "EPSG:3857"}}}, "WGS 84"),
        (polygon([[170 * (i % 2), i / 9] for i in range(300)]), "border is longer"),
    ],
    ids=range(12),
)
def test_a_document_that_defines_no_area_is_refused(document: Any, message: str) -> None:
    with pytest.raises(InputError, match=message):
        parse_geojson(document if isinstance(document, str) else json.dumps(document), "f", 1_000.0)


@pytest.mark.long
def test_a_detailed_border_moves_by_at_most_a_hundredth_of_the_radius() -> None:
    disc = shapely.Point(0, 0).buffer(40, quad_segs=2_500)
    text = parse_geojson(json.dumps(mapping(disc)), "f", 1_000.0)
    assert len(text) <= OUTLINE_CHARS_MAX
    assert shapely.Polygon(decode_rings(text)[0] / 1e3).contains(disc.buffer(-10 / 111))
    with pytest.raises(InputError, match="too many"):
        parse_geojson(json.dumps(mapping(disc)), "f", 0.0)


def test_a_file_that_is_too_large_is_refused(tmp_path: Path) -> None:
    with (tmp_path / "large.geojson").open("wb") as file:
        file.truncate(GEOJSON_BYTES_MAX + 1)
    with pytest.raises(InputError, match="larger than"):
        read_outline("large.geojson", 1_000.0, tmp_path)


def test_the_encoding_matches_the_example_of_the_polyline_format() -> None:
    ring = np.array([[38.5, -120.2], [40.7, -120.95], [43.252, -126.453]]) * 100
    assert encode_outline([ring]) == "_p~iF~ps|U_ulLnnqC_mqNvxq`@"


def spec_with(folder: Path, region: str) -> JobSpec:
    (folder / "job.toml").write_text(f'command = ["true"]\n[placement]\nregion = {region}\n')
    return msgspec.convert(build(read_job(folder / "job.toml")).spec, JobSpec)


def test_only_a_region_with_an_outline_has_an_area(tmp_path: Path) -> None:
    (tmp_path / "sea.geojson").write_text(json.dumps(polygon(box(170, -10, -170, 10))))
    for region in ('"europe"', '{ place = "sea.geojson", radius_km = 0 }'):
        assert spec_with(tmp_path, region).placement.region.area
    assert spec_with(tmp_path, '"London"') == spec_with(tmp_path, '{ place = "London" }')
    assert not spec_with(tmp_path, '"London"').placement.region.area
    sunlit = spec_with(tmp_path, '"sunlit"')
    assert sunlit.placement.sunlit and sunlit.placement.region is None


@pytest.mark.parametrize(
    ("region", "message"),
    [
        ('"Atlantis"', "no region or city is called 'Atlantis'"),
        ('"Gateway-7"', "for a station of your own, give its coordinates"),
        ('"absent.geojson"', "cannot read"),
        ('{ place = "europe", speed_km_h = 5 }', "does not move"),
        ('{ place = "sunlit", radius_km = 5 }', "has no radius"),
        ('{ place = "London", radius_km = 0 }', "above 0"),
    ],
)
def test_an_invalid_region_is_reported_with_its_line(
    tmp_path: Path, region: str, message: str
) -> None:
    with pytest.raises(InputError, match=f"line 3: .*{message}"):
        spec_with(tmp_path, region)


@pytest.mark.parametrize("outline", ["", "??", "é?????", "~" * 99, "??????~"])
def test_a_malformed_outline_is_refused_and_matches_no_node(tmp_path: Path, outline: str) -> None:
    region = RegionSpec(0, 0, area=AreaSpec("odd", outline))
    spec = spec_with(tmp_path, '"London"')
    placement = msgspec.structs.replace(spec.placement, region=region)
    assert spec_faults(msgspec.structs.replace(spec, placement=placement))
    assert not (region_margin(region, np.ones((1, 3)), np.array([START])) >= 0).any()
