"""A sample catalogue of two-line element sets, and a function that loads texts as a sky."""

from meshd.base.intake.text import Document
from meshd.orbits.sky.sources import LoadedSky, sky_from_documents
from sim.scenario.files import EXPERIMENTS

LINES = (EXPERIMENTS / "oneweb-2025-09-23.tle").read_text().splitlines(keepends=True)[:90]
"""The first 90 lines of the bundled OneWeb catalogue."""

TLE = "".join(LINES)
"""A catalogue of 30 OneWeb satellites in TLE format."""


def loaded(*texts: str) -> LoadedSky:
    return sky_from_documents([Document(f"file-{n}", text) for n, text in enumerate(texts)])
