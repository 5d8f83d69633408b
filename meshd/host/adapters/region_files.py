"""Reads the GeoJSON file that a user has given in place of a region's name."""

import re
from collections.abc import Callable
from pathlib import Path

from meshd.host.adapters.user_files import read_user_text

GEOJSON_BYTES_MAX = 32 << 20
"""Maximum size of a GeoJSON file that defines a region."""

_FILE_NAME = re.compile(r"\.(geo|nd)?json[ls]?(\.gz|\.zip)?\Z", re.IGNORECASE)
"""Pattern of the endings by which a path is told from the name of a region."""


def read_outline(
    place: str, radius_km: float, folder: Path = Path(), warn: Callable[[str], None] | None = None
) -> tuple[str, str]:
    """Return the name of a region, and its outline if `place` is the path of a GeoJSON file.

    The name of a file's region is the file's name. Any other `place` is returned as it is, with an
    empty outline. `warn` receives the warnings about ambiguous rings and skipped features.

    Raises:
        InputError: "unreadable-file", or "bad-region" if the file does not define an area.
    """
    if not _FILE_NAME.search(place):
        return place, ""
    from meshd.orbits.sky.formats.geojson import parse_geojson  # imports NumPy

    path = folder / Path(place).expanduser()
    text = read_user_text(path, GEOJSON_BYTES_MAX)
    return path.name, parse_geojson(text, str(path), radius_km, warn)
