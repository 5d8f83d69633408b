"""Reads the obstruction map of a Starlink dish, as a picture or as the dish's own response.

The picture is the PNG file that `dish_obstruction_map.py` of starlink-grpc-tools writes. The
response is the JSON that grpcurl prints for the request `dish_get_obstruction_map`.
"""

import io
import json
from typing import Any

import numpy as np

from meshd.orbits.sky.obstructions import PIXELS_ACROSS_MAX, ObstructionMap
from protocols.errors import InputError

PNG_SIGNATURE = b"\x89PNG"
"""The first bytes of a PNG file."""

RIM_DEG = 80.0
"""The angle from the zenith at the edge of a dish's map, for files that do not state it."""

_CLEAR = 0.5
"""The signal quality, from 0 to 1, below which a direction counts as blocked."""


def parse_picture(data: bytes) -> ObstructionMap:
    """Parse a PNG file in which blocked sky is red or black, and open sky is white.

    Pixels without data are transparent, or black in a colour picture. They count as open.

    Raises:
        InputError: "bad-obstruction-map" if the picture is damaged, is not square, or has other
            colours.
    """
    from PIL import Image

    try:
        with Image.open(io.BytesIO(data), formats=["PNG"]) as picture:
            if picture.width != picture.height or picture.width > PIXELS_ACROSS_MAX:
                size = f"{picture.width} by {picture.height} pixels"
                raise _refusal(f"the picture has {size}, but a dish's map has 123 by 123")
            if picture.mode in ("1", "L"):
                raise _refusal(
                    "black may mean blocked or unknown in a grey picture without transparency: "
                    "record it without --no-alpha"
                )
            red, green, blue, alpha = np.moveaxis(np.asarray(picture.convert("RGBA")), -1, 0)
    except OSError, SyntaxError, Image.DecompressionBombError:
        raise _refusal("the picture is damaged") from None
    known = alpha > 0 if (alpha == 0).any() else (red | green | blue) > 0
    is_grey = (red == green)[known].all()
    if (green != blue)[known].any() or not (is_grey or (red == 255)[known].all()):
        raise _refusal("the picture has colours other than red and white: record it in those")
    return ObstructionMap.from_pixels(known & (green < 255 * _CLEAR), RIM_DEG)


def parse_response(text: str) -> ObstructionMap:
    """Parse a dish's response in JSON. Pixels without data are negative, and count as open.

    Raises:
        InputError: "bad-obstruction-map" if it has no complete map, or one that is not aligned
            with north.
    """
    try:
        fields = _fields(json.loads(text))
        fields = _fields(fields.get("dishgetobstructionmap", fields))
        shape = int(fields["numrows"]), int(fields["numcols"])
        quality = np.array(fields["snr"], dtype=float)
        rim_deg = float(fields.get("maxthetadeg") or 90 - fields.get("minelevationdeg", 10))
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise _refusal(
            f"this is not an obstruction map in PNG or JSON: {where}: {error.msg}"
        ) from None
    except ValueError, KeyError, TypeError, AttributeError:
        expected = "a PNG picture, or one JSON object with numRows, numCols and snr"
        raise _refusal(f"this is not an obstruction map: expected {expected}") from None
    if shape[0] != shape[1] or quality.shape != (shape[0] * shape[1],):
        size = f"{shape[0]} rows, {shape[1]} columns and {quality.size} values"
        raise _refusal(f"the map has {size}, but must be a complete square")
    frame = fields.get("mapreferenceframe", 0)
    if frame not in (0, 1, "FRAME_UNKNOWN", "FRAME_EARTH"):
        raise _refusal(
            f"the map's reference frame is {frame}, which turns with the dish. Only FRAME_EARTH, "
            "which has north at the top, can be read"
        )
    blocked = (quality >= 0) & (quality < _CLEAR)
    return ObstructionMap.from_pixels(blocked.reshape(shape), rim_deg)


def _fields(message: dict[str, Any]) -> dict[str, Any]:
    """Return a message with keys that are the same for `numRows` and `num_rows`."""
    return {key.replace("_", "").lower(): value for key, value in message.items()}


def _refusal(message: str) -> InputError:
    return InputError("bad-obstruction-map", message)
