"""Stations are read from GeoJSON points, and a file's name is not taken for a city."""

import json
from pathlib import Path
from typing import Any

import pytest

from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.user_files import expand_station_files
from protocols.errors import InputError


def feature(coordinates: list[Any], kind: str = "Point", **properties: Any) -> dict[str, Any]:
    geometry = {"type": kind, "coordinates": coordinates}
    return {"type": "Feature", "geometry": geometry, "properties": properties}


def read(path: Path, document: Any) -> list[str]:
    path.write_text(json.dumps(document))
    return list(expand_station_files([path.name], path.parent))


@pytest.mark.parametrize("name", ["sites.json", "sites.GeoJSON", "new.york"])
def test_points_become_stations(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    features = [
        feature([15.4, 78.2, 500], Name="Svalbard", mask_deg=5),
        feature([[1, 2], [3, 4]], "MultiPoint", site="Farm", altitude_ft=1000),
        feature([5, 6], name=None) | {"id": "gs7"},
        feature([], name="Planned"),
    ]
    assert read(tmp_path / name, {"type": "FeatureCollection", "features": features}) == [
        "Svalbard=78.2,15.4,500.0",
        "Farm-1=2.0,1.0,304.8",
        "Farm-2=4.0,3.0,304.8",
        "gs7=6.0,5.0,0.0",
    ]
    warnings = capsys.readouterr().err
    assert "mask_deg" in warnings
    assert "feature 4" in warnings


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (feature([35.7, 139.7]), "feature 1: .*out of range"),
        (feature([[1, 2], [3, 4]], "LineString"), "only Point"),
        (feature([1, 2]) | {"crs": "EPSG:3857"}, "WGS 84"),
        (feature([]), "no point"),
        ([{"name": "Svalbard"}], "GeoJSON points or a CSV table"),
    ],
)
def test_other_json_is_refused_with_the_reason(document: Any, reason: str, tmp_path: Path) -> None:
    with pytest.raises(InputError, match=f"sites.json: .*{reason}"):
        read(tmp_path / "sites.json", document)


@pytest.mark.parametrize("name", ["london.json", "london.kml", "sites/london.list"])
def test_missing_file_is_reported_as_a_file(name: str, tmp_path: Path) -> None:
    with pytest.raises(InputError, match="cannot read"):
        list(expand_station_files([name], tmp_path))


def test_names_stay_names(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "Suva").touch()
    names = ["St.Louis", "SL-8 R/B", "A/B=1.5N,2.E", "Suva"]
    assert list(expand_station_files(names, tmp_path)) == names
    assert "write ./Suva" in capsys.readouterr().err


@pytest.mark.parametrize("system", ["urn:ogc:def:crs:EPSG::4979", "OGC:CRS84h", "EPSG:4326+5773"])
def test_wgs_84_may_have_heights(system: str, tmp_path: Path) -> None:
    document = feature([15.4, 78.2, 500], name="A") | {"crs": {"properties": {"name": system}}}
    assert read(tmp_path / "sites.json", document) == ["A=78.2,15.4,500.0"]


@pytest.mark.parametrize(
    ("name", "line"),
    [("a.geojsonl", "{}\n"), ("a.ndjson", "{}\r\n\r\n"), ("a.geojsons", "\x1e{}\n")],
)
def test_a_file_may_have_one_feature_on_each_line(name: str, line: str, tmp_path: Path) -> None:
    def written(*features: dict[str, Any]) -> str:
        (tmp_path / name).write_text("".join(line.format(json.dumps(each)) for each in features))
        return str(tmp_path / name)

    stations = written(feature([1, 2], name="A"), feature([3, 4], name="B"))
    assert list(expand_station_files([stations])) == ["A=2.0,1.0,0.0", "B=4.0,3.0,0.0"]
    areas = [feature([[[x, 0], [x + 5, 0], [x, 5]]], "Polygon") for x in (0, 20)]
    collection = {"type": "FeatureCollection", "features": areas}
    assert read_outline(written(*areas), 0) == read_outline(written(collection), 0)


def test_a_line_that_is_cut_short_is_named(tmp_path: Path) -> None:
    line = json.dumps(feature([1, 2], name="A"))
    (tmp_path / "a.jsonl").write_text(f"{line}\n{line[:-9]}")
    with pytest.raises(InputError, match=r"not valid JSON.*line 2"):
        list(expand_station_files(["a.jsonl"], tmp_path))
