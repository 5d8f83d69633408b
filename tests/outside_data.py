"""Finds the real data that some tests and benchmarks read, but which the repository cannot hold.

All of it is in one folder, which `MESHD_TEST_DATA` names. If that folder does not exist, the run
stops with an error. A new test declares its files with `needs`, and adds them to this list.
A source of the form `owner/name` is a repository on GitHub, with its commit where that is known.

- `catalog/oneweb-2025-09-23.tle`: OneWeb's element sets. Source: CelesTrak. It is a copy of
  `sim/experiments/oneweb-2025-09-23.tle`.
- `catalog/starlink-2025-09-23.tle`: 8,325 element sets of Starlink. Source: Public elements of that
  day. Where this copy was downloaded is not recorded.
- `reference/cities100.csv`: 100 cities. Source: snkas/hypatia,
  `ground_stations_cities_sorted_by_estimated_2025_pop_top_100.basic.txt`.
- `reference/networkx_*_1173_to_1241.txt`: Paths and round-trip times from Manila to Dalian. Source:
  snkas/hypatia, `satgenpy/tests/data_to_match/kuiper_630`.
- `reference/city_pairs.json`: Paths and round-trip times of four pairs of cities. Source: none that
  is public. We computed it independently of meshd, and `tests/queries/test_timeline.py` holds the
  same figures.
- `data/brightness/shells-65k.csv`, `expected.csv`: Shells of constellations, and published counts
  of visible satellites. Source: Figures that we took from arXiv 2109.04328,
  hannorein/megaconstellations fbb22a9, arXiv 2608.02757 and Ross (2026). The column `recomputed` is
  ours.
- `data/bupt1/*.csv`: Four runs of a computer in orbit. Source:
  TiansuanConstellation/MobiCom24-SatelliteCOTS 951b415, `Energy-Efficiency/Data/sat_atlas_infer`:
  every fifth row and nine columns.
- `data/cara/*.cdm`, `expected.csv`: 53 conjunction data messages, and 12 columns of NASA's results.
  Source: nasa/CARA_Analysis_Tools a80d016, `DataFiles/PcTestCaseCDMs`.
- `data/catalogue/active-2026-03-10.csv.xz`: 14,683 active satellites. Source: CelesTrak, as kept in
  the-lobsternaut/conjunction-assessment-sdn-plugin 5c1d9c035, converted from JSON to CSV.
- `data/filing/groups-2026-05-29.csv`: The groups of SpaceX's filed fleet. Source: Table 1 of
  SpaceX's letter of 2026-05-29 in SAT-LOA-20260108-00016, as transcribed in
  norabolig/odc_sky_impacts.
- `data/hdtn/*.json*`: Five contact plans. Source: nasa/HDTN ad79ba06,
  `module/router/contact_plans`.
- `data/leocc/capacity.txt.xz`, `delay.txt`: 120 s of a Starlink link. Source: SpaceNetLab/LeoCC
  867e673, `leoreplayer/replayer/example/Cubic`.
- `data/measured/mmsys24-seattle-first-6000.txt`: The first 6,000 pings of a Starlink dish. Source:
  clarkzjw/mmsys24-starlink-livestreaming-data, `src/latency`.
- `data/planet/fleet-2022-06-22.tle`, `stations.csv`: 207 of Planet's satellites, and 12 stations
  that we named. Source: microsoft/CosmicBeats-Simulator dc3fff4,
  `config_generators/image_satellite`.
- `data/socrates/pairs.omm.json`, `expected.csv`: The 20 most probable conjunctions of CelesTrak's
  SOCRATES run of 2026-03-09. Source: the-lobsternaut/conjunction-assessment-sdn-plugin 5c1d9c035.
- `data/socrates/iridium33-cosmos2251.tle`: The elements of Iridium 33 and Cosmos 2251 of
  2009-02-09. Source: US Space Force, as quoted in Salad109/satellite-conjunction-detector 525c3a0.
- `data/starlink/public-api-v2.openapi.json`: SpaceX's description of its API. Source:
  api-evangelist/starlink 1a96f8a.
- `data/week/planet-2026-07-*.tle.gz`: CelesTrak's group `planet` from 19 to 24 July. Source:
  caelo-works/tle-mirror, `tle/planet.tle` at 7ab8056, 5375d25, a1a4d2c, eaac1c0, d53bd0e and
  34f5d96.
- `data/week/starlink-2026-05-*.tle.gz`: CelesTrak's group `starlink` from 26 to 28 May. Source:
  astrion-tech/celestrak-mirror, `tle/starlink.tle` at 76b7aa0, 5dd2a25 and 906ea85.
- `data/workflows/*.json.gz`: Recorded runs of Montage, Epigenomics and 1000Genome. Source:
  wfcommons/WfInstances f085867, `pegasus`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

VARIABLE = "MESHD_TEST_DATA"
"""The environment variable that names the folder."""

DEFAULT = "../shared"
"""The folder that is used if the variable is unset or empty. It need not exist."""

ROOT = Path(__file__).parents[1]
"""The root of the checkout. A relative folder starts here, because tests change their directory."""

STARLINK = "catalog/starlink-2025-09-23.tle"
"""Starlink's whole catalogue of one day, with 8,325 element sets."""


def folder() -> Path:
    """Return the absolute path of the folder.

    Raises:
        NotADirectoryError: If the variable names a folder that does not exist. A misspelt name
            would otherwise skip every test that the variable was set for.
    """
    named = os.environ.get(VARIABLE)
    found = (ROOT / Path(named or DEFAULT).expanduser()).resolve()
    if named and not found.is_dir():
        raise NotADirectoryError(
            f"{VARIABLE} names {found}, which is not a folder. Correct the variable, or unset it."
        )
    return found


def path(name: str) -> Path:
    """Return the path of a file or a subfolder of the outside data, whether or not it exists."""
    return folder() / name


def reason_to_skip(*patterns: str) -> str | None:
    """Return a message that names the missing files, or None if none is missing.

    Args:
        patterns: Names of files within the folder, or glob patterns that must match some file.
    """
    within = folder()
    missing = ", ".join(pattern for pattern in patterns if not any(within.glob(pattern)))
    if not missing:
        return None
    return f"the folder that {VARIABLE} names lacks {missing} (see CONTRIBUTING.md)"


def needs(*patterns: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test if `reason_to_skip` finds one of its files missing."""
    import pytest  # Benchmarks import this module too, and some measure their own memory.

    reason = reason_to_skip(*patterns)
    return pytest.mark.skipif(reason is not None, reason=reason or "")
