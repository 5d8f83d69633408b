"""Turns the `region` of a job file into the region of a job's specification."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from meshd.host.adapters.region_files import read_outline
from meshd.host.jobfiles.schema import Placement, Region, StrPath
from protocols.errors import InputError, MeshError
from protocols.jobspec import RegionSpec


def placement_spec(placement: Placement, folder: Path) -> dict[str, Any]:
    """Return a valid placement as the dict of a `PlacementSpec`, with its region resolved.

    The region `sunlit` becomes the constraint `sunlit`, which every release understands.
    """
    keys: dict[str, Any] = msgspec.to_builtins(placement)
    if placement.region is None:
        return keys
    region = _resolved(_as_table(placement.region), folder)
    if region.area and region.area.sunlit:
        return keys | {"region": None, "sunlit": True}
    return keys | {"region": msgspec.to_builtins(region)}


def region_faults(placement: Placement, folder: Path) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each error in a placement's region, with the path of its key below `region`."""
    if placement.region is None:
        return
    region = _as_table(placement.region)
    coordinates = (region.latitude_deg, region.longitude_deg)
    if coordinates.count(None) != (2 if region.place else 0):
        yield (), "a region is centred around either 'place' or both latitude_deg and longitude_deg"
    if region.place and region.sky:
        message = "'place' is on the ground; with sky = true, give latitude_deg and longitude_deg"
        yield ("sky",), message
    if region.speed_km_h and region.sky:
        yield ("speed_km_h",), "a region with sky = true does not move: remove speed_km_h"
    if not region.place and not region.radius_km:
        yield ("radius_km",), "a region around a point needs a radius above 0 km"
    if region.place:
        try:
            _resolved(region, folder)
        except MeshError as error:
            yield (() if isinstance(placement.region, str) else ("place",)), error.message


def region_warnings(placement: Placement, folder: Path) -> list[str]:
    """Return the warnings about the GeoJSON file of a valid placement's region, if it has one."""
    warnings: list[str] = []
    if placement.region is not None and (region := _as_table(placement.region)).place:
        read_outline(str(region.place), region.radius_km, folder, warnings.append)
    return warnings


def _as_table(region: Region | StrPath) -> Region:
    return region if isinstance(region, Region) else Region(place=region)


def _resolved(region: Region, folder: Path) -> RegionSpec:
    """Look up a region's place, or read its GeoJSON file."""
    if region.place:
        from meshd.orbits.sky.regions import (
            find_region,  # imports NumPy, so load it only when needed
        )

        name, outline = read_outline(str(region.place), region.radius_km, folder)
        found = find_region(name, region.radius_km, outline)
    else:
        found = RegionSpec(region.latitude_deg or 0.0, region.longitude_deg or 0.0)
    if found.area and (region.speed_km_h or region.heading_deg):
        message = f"{region.place} does not move: remove speed_km_h and heading_deg"
        raise InputError("bad-region", message)
    motion = {"speed_km_h": region.speed_km_h, "heading_deg": region.heading_deg}
    return replace(found, radius_km=region.radius_km, sky=region.sky, **motion)
