"""Reads the text files that users supply. All such files are opened through this module.

`meshd/base/intake` does the unpacking, decoding and parsing.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any

from meshd.base.distribution import explaining_missing_parts
from meshd.base.intake.functions import (
    UserFunction,
    functions_in,
    is_function_name,
    split_function_name,
)
from meshd.base.intake.places import (
    Point,
    is_station_file,
    parse_station_table,
    point_with_map_file,
)
from meshd.base.intake.tables import MissingHeader
from meshd.base.intake.text import (
    decode,
    describe,
    is_web_page,
    plain_blanks_outside_quotes,
    plain_exponents,
    unpack,
)
from meshd.host.adapters.terminal import print_warning
from protocols.errors import InputError

FILE_BYTES_MAX = 1 << 30
"""Default size limit for a user's file, after decompression."""

SETTINGS_BYTES_MAX = 1 << 20
"""Size limit, after decompression, for settings, trust, certificate, station and function files."""


def read_members(path: Path, bytes_max: int = FILE_BYTES_MAX) -> Iterator[tuple[str, bytes]]:
    """Read a file, and return its name and bytes, or those of each member if it is an archive.

    Raises:
        InputError: "unreadable-file" if the file cannot be read or is larger than `bytes_max`.
    """
    try:
        with path.expanduser().open("rb") as file:
            size = os.fstat(file.fileno()).st_size  # 0 for a pipe
            if size > bytes_max:
                raise InputError("unreadable-file", f"{path} is larger than {bytes_max} bytes")
            data = file.read() if path.is_file() else file.read(bytes_max + 1)
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
    return unpack(data, str(path), bytes_max)


def read_user_text(path: Path, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return the text of a file, unpacking it and detecting its encoding as needed.

    If the encoding had to be guessed, a warning is printed to standard error.

    Raises:
        InputError: "unreadable-file" if the file is unreadable, too large, not text, or an archive
            that does not contain exactly one file.
    """
    return _text_of(_read_only_member(path, bytes_max), path)


def read_user_settings(path: Path, bytes_max: int = SETTINGS_BYTES_MAX) -> str:
    """Return the text of a TOML or JSON file, with Unicode spaces outside strings normalised.

    Raises:
        InputError: "unreadable-file" if the file cannot be read as text or is a saved web page.
    """
    return _settings_of(_read_only_member(path, bytes_max), path)


def _read_only_member(path: Path, bytes_max: int) -> bytes:
    members = list(read_members(path, bytes_max))
    if len(members) != 1:
        message = f"{path} holds {len(members)} files; unpack it, and name one"
        raise InputError("unreadable-file", message)
    return members[0][1]


def _text_of(data: bytes, path: Path) -> str:
    return decode(data, str(path)).text


def _settings_of(data: bytes, path: Path) -> str:
    text = _text_of(data, path)
    if text.lstrip().startswith("<") and is_web_page(text):
        raise InputError("unreadable-file", f"{path}: {describe(text)}")
    return plain_blanks_outside_quotes(text)


def expand_station_files(places: Iterable[str], folder: Path = Path()) -> Iterator[str]:
    """Yield the given places, replacing each path of a station file with the stations in it.

    The file of an obstruction map is replaced with its content, so the result refers to no files.

    Raises:
        InputError: A station file or an obstruction map cannot be read or parsed.
    """
    for place in places:
        if point := point_with_map_file(place):
            yield _with_embedded_map(point, folder)
            continue
        if not names_station_file(place, folder):
            if is_file(folder / place):
                warn_once(f"{place} is taken as a name: to read the file, write ./{place}")
            yield place
            continue
        path = folder / Path(place).expanduser()
        text = plain_exponents(read_user_text(path, SETTINGS_BYTES_MAX))
        try:
            points = _parse_stations(text, path)
            yield from (_with_embedded_map(each, path.parent) for each in points)
        except InputError as error:
            form = (
                "; give GeoJSON points or a CSV table, in which "
                "the expected columns are name, latitude_deg, longitude_deg and altitude_m"
            )
            advice = form * isinstance(error, MissingHeader)
            raise InputError(error.code, f"{place}: {error.message}{advice}") from None


def is_file(path: Path) -> bool:
    """Return whether a file exists. Unlike `Path.is_file`, this accepts a name that is too long."""
    try:
        return path.expanduser().is_file()
    except OSError, RuntimeError:  # The latter means that `~user` is unknown.
        return False


def names_station_file(place: str, folder: Path = Path()) -> bool:
    """Return whether a place looks like a file, or has a dot or a slash and is an existing file."""
    may_be_path = "." in place or "/" in place
    return is_station_file(place) or (may_be_path and is_file(folder / place))


def _parse_stations(text: str, path: Path) -> list[Point]:
    """Parse GeoJSON or a table, judging by the content."""
    warn = partial(warn_once, path=path)
    if not re.match(r"[\s\[]*\{", text):
        return parse_station_table(text, warn)
    from meshd.orbits.sky.formats.geojson import parse_geojson_stations  # imports NumPy

    return parse_geojson_stations(plain_blanks_outside_quotes(text), warn)


def _with_embedded_map(point: Point, folder: Path) -> str:
    """Return a point as text, with the content of its obstruction map in place of the path."""
    if not point.map_file:
        return str(point)
    from meshd.orbits.sky.formats.obstruction_map import (
        PNG_SIGNATURE,
        parse_picture,
        parse_response,
    )

    path = folder / Path(point.map_file).expanduser()
    data = _read_only_member(path, FILE_BYTES_MAX)
    with explaining_missing_parts(needed_by=f"the obstruction map {path}"):
        try:
            if data.startswith(PNG_SIGNATURE):
                obstructions = parse_picture(data)
            else:
                obstructions = parse_response(_settings_of(data, path))
        except InputError as error:
            raise InputError("bad-obstruction-map", f"{path}: {error.message}") from None
    return str(point._replace(obstruction_map=obstructions.to_text()))


def read_user_function(text: str, folder: Path = Path()) -> UserFunction:
    """Read the function that a reference like `mine.py:four_nearest` names, without running it.

    Raises:
        InputError: The file is unreadable or has a syntax error, or the function name is omitted.
    """
    file, name = split_function_name(text)
    path = folder / Path(file).expanduser()
    source = read_user_text(path, SETTINGS_BYTES_MAX)
    names = functions_in(str(path), source)
    if not name:
        example = f"{file}:{next(iter(names), 'FUNCTION')}"
        raise InputError("bad-function", f"name a function of {file}, as {example}")
    return UserFunction(str(path), name, source)


def with_user_functions(rules: Mapping[str, Any], folder: Path = Path()) -> dict[str, Any]:
    """Return a copy of link settings with each `FILE.py:FUNCTION` replaced by a `UserFunction`."""
    return {
        key: read_user_function(value, folder) if is_function_name(value) else value
        for key, value in rules.items()
    }


@cache
def warn_once(warning: str, path: Path | None = None) -> None:
    """Print a warning about a file only once, although a command may read the file repeatedly."""
    print_warning(f"{path}: {warning}" if path else warning)
