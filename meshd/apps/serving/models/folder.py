"""Read the JSON files of a model's folder, and report what is wrong with them."""

import json
from pathlib import Path
from typing import Any

import msgspec

from meshd.host.adapters.user_files import read_user_settings
from protocols.errors import InputError

JSON_BYTES_MAX = 256 << 20
"""Maximum size of a JSON file in a model's folder. Large tokenizers have about 35 MB."""


def read_json(path: Path) -> dict[str, Any]:
    """Read a JSON object from a file, or return an empty dict if the file does not exist.

    Python's own parser is used because transformers uses it, and writes `Infinity` with it.
    """
    if not path.exists() and not path.is_symlink():
        return {}
    try:
        fields = json.loads(read_user_settings(path, JSON_BYTES_MAX))
    except (ValueError, RecursionError) as error:
        raise bad_model(f"{path} is not valid JSON: {error}") from None
    return convert(fields, dict[str, Any], path)


def convert[T](fields: Any, kind: type[T], path: Path) -> T:
    """Convert values that were read from `path`, or raise "bad-model" and name the wrong key."""
    try:
        return msgspec.convert(fields, kind, str_keys=True)
    except msgspec.ValidationError as error:
        raise bad_model(f"{path}: {error}") from None


def bad_model(message: str) -> InputError:
    """Return the error for a model that is invalid, incomplete or unsupported."""
    return InputError("bad-model", message)
