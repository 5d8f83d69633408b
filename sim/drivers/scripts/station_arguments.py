"""Converts the ground stations that Python callers give to the places of `--stations`."""

from __future__ import annotations

import os
import reprlib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, TypeAlias

from meshd.base.intake.places import Point, split_places
from meshd.host.adapters.user_files import is_file
from meshd.orbits.sky.stations import GroundStation
from protocols.errors import InputError
from sim.scenario.times import from_numpy

Stations: TypeAlias = str | os.PathLike[str] | Iterable[Any]
"""Text as `--stations` takes it, a file, coordinates by name, or a list of texts and tuples."""


def station_texts(given: Stations) -> list[str]:
    """Return one text for each station or file, or raise InputError "bad-station"."""
    if isinstance(given, str):
        return [given] if is_file(Path(given)) else split_places([given])
    if not isinstance(given, Iterable):
        return _entry_texts(given)
    entries = [from_numpy(each) for each in (given.items() if hasattr(given, "items") else given)]
    if any(isinstance(each, float) for each in entries):  # The list is itself one point.
        return _entry_texts(entries)
    return [text for entry in entries for text in _entry_texts(entry)]


def _entry_texts(entry: Any) -> list[str]:
    match entry:
        case str():
            places = station_texts(entry)
            # An entry such as "London, Ontario=42.98,-81.25" is one point with a comma in its name.
            is_point = entry.count("=") == 1 and ";" not in entry and "=" in places[-1]
            return [entry] if is_point else places
        case os.PathLike():
            return [str(Path(entry).expanduser().absolute())]
        case int() | Point():  # Hypatia's stations have numbers.
            return [str(entry)]
        case GroundStation(name, latitude, longitude, height_km, blocked):
            suffix = f"@{blocked.to_text()}" if blocked else ""
            return [f"{name}={latitude},{longitude},{height_km * 1e3}{suffix}"]
        case [name, str(coordinates)]:
            return [f"{name}={coordinates}"]
        case [name, numbers] if isinstance(from_numpy(numbers), Sequence):
            return [f"{name}={','.join(map(str, numbers))}"]
        case [str(name), *numbers] if len(numbers) > 1:
            return _entry_texts((name, numbers))
        case [latitude, *_] if not isinstance(latitude, str):
            return _entry_texts(("", entry))
    advice = "give a city, a file, (NAME, LATITUDE, LONGITUDE) or {NAME: (LATITUDE, LONGITUDE)}"
    raise InputError("bad-station", f"{reprlib.repr(entry)} is not a station: {advice}")
