"""Writes `meshd/orbits/sky/regions.json`, the named regions, from Natural Earth's data.

Usage: python -m tests.orbits.sky.make_regions COUNTRIES.geojson MARINE.geojson

The bundled file was made from `ne_10m_admin_0_countries_deu` (version 5.1.1) and
`ne_50m_geography_marine_polys`. Only the 10m set has every small country.
"""

import json
import math
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import shapely
from shapely.geometry import mapping, shape

from meshd.base.names import fold
from meshd.orbits.sky.formats.geojson import parse_geojson

TARGET = Path(__file__).parents[3] / "meshd/orbits/sky/regions.json"
"""The file that this script writes."""

CREDIT = (
    "Made with Natural Earth (naturalearthdata.com), which is in the public domain. Simplified "
    "from ne_10m_admin_0_countries_deu 5.1.1 and ne_50m_geography_marine_polys."
)
"""The credit that the file carries."""

EUROPE = shapely.box(-32, 34, 60, 82)
"""The extent of Europe. Natural Earth counts whole countries, with Siberia and French Guiana."""

BEYOND_EUROPE = {
    "Asia": shapely.box(60, 34, 180, 82) | shapely.box(-180, 60, -168, 75),
    "South America": shapely.box(-56, 0, -50, 7),
    "North America": shapely.box(-70, 10, -59, 20),
    "Africa": shapely.box(-20, -25, 60, 34),
}
"""The boxes in which the land of European countries belongs to another continent."""

LEFT_OUT = ("Caspian Sea", "Strait of Gibraltar", "Mediterranean Sea", "Gulf of Aden")
"""Waters that are part of no ocean. The seas behind them are left out with them."""

SOUTH_PACIFIC = ("Tasman Sea", "Coral Sea", "Banda Sea", "Java Sea", "Arafura Sea")
"""Seas that the IHO counts as part of the Pacific, although they also border the Indian Ocean."""

CODE_OWNERS = {"AU": "Australia", "BR": "Brazil", "FR": "France"}
"""The countries whose codes Natural Earth also gives to some of their outlying islands."""

ALIASES = {
    "united-kingdom": ["uk", "great-britain", "britain"],
    "turkey": ["turkiye"],
    "russia": ["russian-federation"],
    "vietnam": ["viet-nam"],
    "democratic-republic-of-the-congo": ["dr-congo", "drc"],
    "united-arab-emirates": ["uae"],
    "southern-ocean": ["antarctic-ocean"],
}
"""Common names that Natural Earth does not list."""


def countries(features: list[Any]) -> Iterator[dict[str, Any]]:
    """Yield the countries and territories that have an ISO 3166 code."""
    for feature in features:
        keys = feature["properties"]
        if keys["ISO_A2_EH"] == "-99" or keys["ADMIN"] == "Antarctica":
            continue
        names = [keys[key] for key in ("NAME", "NAME_EN", "NAME_LONG", "ADMIN")]
        names = [name for name in names if "." not in name]
        if keys["ISO_A2_EH"] in CODE_OWNERS and keys["ADMIN"] != CODE_OWNERS[keys["ISO_A2_EH"]]:
            continue  # These outlying islands have no code of their own.
        codes = [keys["ISO_A2_EH"], keys["ISO_A3_EH"]]
        first = "United States" if codes[0] == "US" else names[0]
        yield row(first, "country", [*names, *codes], shape(feature["geometry"]))


def continents(features: list[Any]) -> Iterator[dict[str, Any]]:
    """Yield the seven continents."""
    parts = defaultdict(list)
    for feature in features:
        parts[feature["properties"]["CONTINENT"]].append(shape(feature["geometry"]).buffer(0))
    del parts["Seven seas (open ocean)"]
    european = shapely.union_all(parts["Europe"])
    parts["Europe"] = [european & EUROPE]
    for name, box in BEYOND_EUROPE.items():
        parts[name].append(european & box)
    for name in sorted(parts):
        yield row(name, "continent", [], shapely.union_all(parts[name]))


def oceans(features: list[Any]) -> Iterator[dict[str, Any]]:
    """Yield the oceans. Each sea is joined to the ocean with which it shares the longest border."""
    waters = [(f["properties"]["name"], shape(f["geometry"]).buffer(0.02)) for f in features]
    found = {name: area for name, area in waters if name.endswith("OCEAN")}
    seas = [area for name, area in waters if name not in (*found, *LEFT_OUT, *SOUTH_PACIFIC)]
    for area in (area for name, area in waters if name in SOUTH_PACIFIC):
        found["SOUTH PACIFIC OCEAN"] |= area
    for _ in range(4):
        shared = [max((sea.intersection(a).area, n) for n, a in found.items()) for sea in seas]
        for sea, (overlap, name) in zip(seas, shared, strict=True):
            found[name] = found[name] | sea if overlap else found[name]
        seas = [sea for sea, (overlap, _) in zip(seas, shared, strict=True) if not overlap]
    for name in ("ATLANTIC OCEAN", "PACIFIC OCEAN"):
        found[name] = found[f"NORTH {name}"] | found[f"SOUTH {name}"]
    for name in sorted(found):
        short = [] if name.startswith(("INDIAN", "SOUTHERN")) else [name.removesuffix(" OCEAN")]
        yield row(name, "ocean", short, found[name])


def row(name: str, kind: str, aliases: list[str], area: Any) -> dict[str, Any]:
    """Return the record of one region."""
    name = fold(name)
    others = {fold(alias).removeprefix("the-") for alias in aliases if alias != "-99"} - {name}
    outline = parse_geojson(json.dumps(mapping(simplified(area))), name, 0.0)
    aliases = sorted([*others, *ALIASES.get(name, ())])
    return {"name": name, "kind": kind, "aliases": aliases, "outline": outline}


def simplified(area: Any) -> Any:
    """Simplify an area by 0.01 to 0.2 degrees, by its size, and drop islets near other land."""
    tolerance = min(0.2, max(0.01, math.sqrt(area.area) / 100))
    area = area.buffer(0).simplify(tolerance / 4).buffer(tolerance).buffer(-tolerance / 2)
    area &= shapely.box(-180, -90, 180, 90)
    kept: list[Any] = []
    for part in sorted(shapely.get_parts(area), key=lambda part: -part.area):
        is_islet = part.area < (3 * tolerance) ** 2
        if part.area and not (is_islet and shapely.dwithin(kept, part, 5 * tolerance).any()):
            holes = [ring for ring in part.interiors if shapely.Polygon(ring).area > tolerance]
            kept.append(shapely.Polygon(part.exterior, holes).simplify(tolerance / 2))
    return shapely.MultiPolygon(kept)


def main(countries_path: str, marine_path: str) -> None:
    """Read the two GeoJSON files and write the regions, one on each line."""
    land = json.loads(Path(countries_path).read_text())["features"]
    water = json.loads(Path(marine_path).read_text())["features"]
    rows = [*continents(land), *oceans(water), *sorted(countries(land), key=lambda r: r["name"])]
    lines = ",\n".join(json.dumps(each, separators=(",", ":")) for each in rows)
    TARGET.write_text(f'{{"credit":"{CREDIT}","regions":[\n{lines}\n]}}\n')


if __name__ == "__main__":
    main(*sys.argv[1:])
