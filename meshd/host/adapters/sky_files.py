"""Reads a constellation from files of orbital elements or ephemerides, or from folders of them."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from meshd.base.intake.text import Document, decode
from meshd.host.adapters.control_groups import usable_memory_bytes
from meshd.host.adapters.user_files import expand_station_files, read_members, read_user_text
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.formats.hypatia import FILES, SATELLITES
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sources import LoadedSky, sky_from_documents, sky_from_hypatia
from meshd.orbits.sky.stations import GroundStation
from protocols.errors import InputError
from protocols.types import HOUR, Duration

FILES_MAX = 50_000
"""Maximum number of files from which one constellation is read."""

SITE_HOUR_BYTES = 10_000
"""Memory that a contact plan needs per site and hour: 5.8 kB of state vectors, plus the
contacts.
"""

_IGNORED_FILES = ("MANIFEST.txt",)
"""The names of files that operators publish alongside their ephemerides and that are skipped."""


def load_sky(
    paths: Sequence[str], stations: Sequence[GroundStation] = (), rules: int = SKY_RULES
) -> LoadedSky:
    """Load a constellation from files in any supported format, or from one Hypatia folder.

    Args:
        paths: The files to read, or folders that contain them.
        stations: The ground stations to add.
        rules: The version of the rules by which the files are interpreted.

    Raises:
        InputError: "unreadable-file", "too-many-files", "bad-hypatia", or any error of
            `sky_from_documents` and `sky_from_hypatia`.
    """
    given = [Path(path).expanduser() for path in paths]
    if any(map(hypatia_files, given)):
        if len(given) > 1:
            raise InputError(
                "bad-hypatia", "a Hypatia folder is a complete constellation: give it alone"
            )
        files = hypatia_files(given[0])
        return sky_from_hypatia({path.name: read_user_text(path) for path in files}, stations)
    return sky_from_documents(read_sky_documents(given), stations, rules)


def hypatia_files(path: Path) -> list[Path]:
    """Return the files that are read from a Hypatia folder, or [] if the path is no such folder."""
    if not (path / SATELLITES).is_file():
        return []
    return [path / name for name in FILES if (path / name).is_file()]


def read_sky_documents(paths: Sequence[Path]) -> Iterator[Document | RejectedEntry]:
    """Yield the text of each file in turn, as a constellation's ephemerides can take gigabytes.

    The files in a folder are read in order of name. A file that is not readable as text yields a
    `RejectedEntry` and does not stop the others from being read.
    """
    files = [file for path in paths for file in _files(path)]
    if len(files) > FILES_MAX:
        raise InputError(
            "too-many-files", f"{len(files)} files were given; at most {FILES_MAX} can be read"
        )
    for file in files:
        if file.is_dir():
            reason = "a folder inside a folder is not read: give its path as well"
            yield RejectedEntry(0, "", "unreadable-file", reason, str(file))
            continue
        members = read_members(file)
        try:
            yield from (
                _document(*each) for each in members if not each[0].endswith(_IGNORED_FILES)
            )
        except InputError as error:
            yield RejectedEntry(0, "", error.code, error.message)


def _document(name: str, data: bytes) -> Document | RejectedEntry:
    try:
        return decode(data, name)
    except InputError as error:
        return RejectedEntry(0, "", error.code, error.message)


def _files(path: Path) -> list[Path]:
    if not path.is_dir():
        return [path]
    try:
        entries = sorted(path.iterdir())
    except OSError as error:
        raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
    return [p for p in entries if (p.is_file() or p.is_dir()) and p.name[0] != "."]


def load_stations(places: Iterable[str], folder: Path = Path()) -> list[GroundStation]:
    """Convert city names, coordinates and station files to ground stations.

    Relative file paths are resolved against `folder`.

    Raises:
        InputError: A place or a station file is invalid.
        NotFound: "unknown-city" if a name is not a known city.
    """
    return [point_of(place) for place in expand_station_files(places, folder)]


def fits_memory(sites: int, length: Duration) -> bool:
    """Return whether a contact plan with this many sites and this duration fits in memory."""
    return length <= _longest_plan_ns(sites)


def check_memory(sites: int, length: Duration, share: float = 1.0) -> None:
    """Check that a contact plan would need at most the fraction `share` of this machine's memory.

    Raises:
        InputError: "plan-too-large", with the longest duration that would fit.
    """
    longest = share * _longest_plan_ns(sites)
    if length > longest:
        message = (
            f"a plan of {sites:,} sites over {length / HOUR:.3g} h does not fit the memory of this "
            f"machine: ask for {longest / HOUR:.3g} h at a time, or less"
        )
        raise InputError("plan-too-large", message)


def _longest_plan_ns(sites: int) -> Duration:
    return usable_memory_bytes() * HOUR // (sites * SITE_HOUR_BYTES)
