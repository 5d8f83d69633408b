"""Obstruction maps, which record the parts of a ground station's sky that are blocked.

A map is a square picture of the sky as a Starlink dish draws it. The zenith is in the centre, north
is at the top and east is on the right. The distance from the centre is proportional to the angle
from the zenith (an azimuthal equidistant projection).
"""

import base64
import zlib
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from meshd.base.intake.places import EMBEDDED_MAP
from meshd.orbits.sky.timescale import FloatArray
from protocols.errors import InputError

PIXELS_ACROSS_MAX = 512
"""Maximum width of an obstruction map in pixels. A dish draws 123."""


@dataclass(frozen=True, slots=True)
class ObstructionMap:
    """The blocked directions in the sky of one station."""

    width: int
    """The number of pixels in a row, and the number of rows."""
    rim_deg: float
    """The angle from the zenith at the middle of each edge. The rim hides the sky below it."""
    bits: bytes = field(repr=False)
    """One bit for each pixel, row by row from the top, which is set if the pixel is blocked."""

    def __post_init__(self) -> None:
        if not (3 <= self.width <= PIXELS_ACROSS_MAX and 0 < self.rim_deg <= 90):
            message = (
                f"an obstruction map must be 3 to {PIXELS_ACROSS_MAX} pixels wide and reach at "
                f"most 90 degrees from the zenith, not {self.width} pixels and {self.rim_deg:g}"
            )
            raise InputError("bad-obstruction-map", message)
        if len(self.bits) != (self.width**2 + 7) // 8:
            raise InputError("bad-obstruction-map", "the obstruction map is incomplete")

    @classmethod
    def from_pixels(cls, blocked: NDArray[np.bool_], rim_deg: float) -> ObstructionMap:
        """Return the map for a square array in which blocked pixels are true."""
        return cls(len(blocked), float(rim_deg), np.packbits(blocked).tobytes())

    @classmethod
    def from_text(cls, text: str) -> ObstructionMap:
        """Restore a map from the result of `to_text`.

        Raises:
            InputError: "bad-obstruction-map" if the text is damaged.
        """
        try:
            width, rim_deg, encoded = text.removeprefix(EMBEDDED_MAP).split(":")
            packed = base64.urlsafe_b64decode(encoded + "==")
            bits = zlib.decompressobj().decompress(packed, PIXELS_ACROSS_MAX**2)
            return cls(int(width), float(rim_deg), bits)
        except ValueError, zlib.error:
            raise InputError("bad-obstruction-map", "the embedded map is damaged") from None

    def to_text(self) -> str:
        """Return the map as one word, so that a run folder or another process needs no file."""
        encoded = base64.urlsafe_b64encode(zlib.compress(self.bits)).decode().rstrip("=")
        return f"{EMBEDDED_MAP}{self.width}:{self.rim_deg!r}:{encoded}"

    def blocks(self, azimuth_deg: FloatArray, elevation_deg: FloatArray) -> NDArray[np.bool_]:
        """Return a mask of the directions that are blocked.

        A direction at or below the rim takes the value of the last pixel above it that lies within
        the circle, because whatever blocks that pixel stands on the ground.
        """
        middle = self.width / 2
        radius = np.minimum(middle * (90 - elevation_deg) / self.rim_deg, middle - 0.75)
        azimuth = np.radians(azimuth_deg)
        row = (middle - radius * np.cos(azimuth)).astype(np.int64)
        column = (middle + radius * np.sin(azimuth)).astype(np.int64)
        pixels = np.unpackbits(np.frombuffer(self.bits, np.uint8))
        return np.asarray(pixels[row * self.width + column], dtype=bool)
