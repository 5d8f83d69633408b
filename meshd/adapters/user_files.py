"""The one reader of text files that people bring. `meshd/intake` makes text of their bytes."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from meshd.adapters.terminal import print_status
from meshd.intake.functions import UserFunction, functions_in, is_function_name, split_function_name
from meshd.intake.places import is_station_file, parse_station_table
from meshd.intake.text import decode, describe, is_web_page, plain_blanks_outside_quotes, unpack
from protocols.errors import InputError

FILE_BYTES_MAX = 1 << 30
SETTINGS_BYTES_MAX = 1 << 20
"""Of settings, trust files, certificates, stations and functions. Both count unpacked bytes."""


def read_members(path: Path, bytes_max: int = FILE_BYTES_MAX) -> Iterator[tuple[str, bytes]]:
    """A file, or those in an archive, for `decode`. Raises InputError "unreadable-file"."""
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
    """The text of one file; a warning goes to stderr. Raises InputError "unreadable-file"."""
    members = list(read_members(path, bytes_max))
    if len(members) != 1:
        message = f"{path} holds {len(members)} files; unpack it, and name one"
        raise InputError("unreadable-file", message)
    document = decode(members[0][1], str(path))
    if document.warning:
        _warn_once(document.warning)
    return document.text


def read_user_settings(path: Path, bytes_max: int = SETTINGS_BYTES_MAX) -> str:
    """The same for TOML and JSON."""
    text = read_user_text(path, bytes_max)
    if text.lstrip().startswith("<") and is_web_page(text):
        raise InputError("unreadable-file", f"{path}: {describe(text)}")
    return plain_blanks_outside_quotes(text)


def expand_station_files(places: Iterable[str], folder: Path = Path()) -> Iterator[str]:
    """The same places, each file replaced by its stations. Raises InputError."""
    for place in places:
        if not is_station_file(place):
            yield place
            continue
        text = read_user_text(folder / Path(place).expanduser(), SETTINGS_BYTES_MAX)
        try:
            yield from map(str, parse_station_table(text))
        except InputError as error:
            form = "; they are name, latitude_deg, longitude_deg and altitude_m"
            advice = form * error.message.startswith("no row")
            raise InputError(error.code, f"{place}: {error.message}{advice}") from None


def read_user_function(text: str, folder: Path = Path()) -> UserFunction:
    """The function that `mine.py:four_nearest` names, without running it. Raises InputError."""
    file, name = split_function_name(text)
    path = folder / Path(file).expanduser()
    source = read_user_text(path, SETTINGS_BYTES_MAX)
    names = functions_in(str(path), source)
    if not name:
        example = f"{file}:{next(iter(names), 'FUNCTION')}"
        raise InputError("bad-function", f"name a function of {file}, as {example}")
    return UserFunction(str(path), name, source)


def with_user_functions(rules: Mapping[str, Any], folder: Path = Path()) -> dict[str, Any]:
    """The same link rules, with the functions that they name read from their files."""
    return {
        key: read_user_function(value, folder) if is_function_name(value) else value
        for key, value in rules.items()
    }


@cache
def _warn_once(warning: str) -> None:
    print_status(f"meshd: warning: {warning}")
