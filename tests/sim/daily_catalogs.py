"""Reads real catalogues of consecutive days from the outside data."""

import gzip

from tests import outside_data

WEEK = outside_data.path("data/week")
SATELLITES = 24


def element_sets(name: str) -> dict[str, str]:
    """Return the three lines of each satellite in a catalogue, by its name."""
    lines = gzip.decompress((WEEK / f"{name}.tle.gz").read_bytes()).decode().splitlines()
    return {lines[at].strip(): "\n".join(lines[at : at + 3]) for at in range(0, len(lines), 3)}
