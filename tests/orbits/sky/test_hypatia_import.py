"""Tests that Hypatia's folders load unchanged, and that contradictions in them are reported."""

import pytest

from meshd.orbits.sky.formats.hypatia import read_folder
from meshd.orbits.sky.formats.tle import checksum
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sources import sky_from_hypatia
from meshd.orbits.sky.timescale import parse_time
from protocols.errors import InputError

EPOCH = parse_time("2000-01-01T00:00:00Z")
"""The epoch of the elements that Hypatia generates."""


def folder(
    planes: int = 3, slots: int = 4, turns: float = 14.8, name: str = "Kuiper-630"
) -> dict[str, str]:
    """Return a folder's files as Hypatia writes them: half-slot stagger and four decimals."""
    lines = [f"{planes} {slots}"]
    for plane in range(planes):
        for slot in range(slots):
            anomaly = slot * 360 / slots + (180 / slots if plane % 2 else 0)
            number = plane * slots + slot
            pair = (
                f"1 {number + 1:05d}U 00000ABC 00001.00000000  .00000000  00000-0  00000+0 0    0",
                f"2 {number + 1:05d} {51.9:8.4f} {plane * 360 / planes:8.4f} 0000001 "
                f"{0:8.4f} {anomaly:8.4f} {turns:11.8f}    0",
            )
            lines += [f"{name} {number}", *(row[:68] + str(checksum(row)) for row in pair)]
    return {
        "tles.txt": "\n".join(lines) + "\n",
        "ground_stations.txt": "0,Tokyo,35.689500,139.691710,0.000000,-3954843.5,3354936.1,3.7e6\n"
        "1,Sao-Paulo,-23.547500,-46.636110,40.000000,1.0,2.0,3.0\n",
        "isls.txt": "0 1\n1 2\n4 0\n",
        "description.txt": "max_gsl_length_m=1260000.0000000000\n"
        "max_isl_length_m=5442958.2030362869\n",
    }


def test_nodes_have_their_numbers_in_the_folder() -> None:
    loaded = sky_from_hypatia(folder())
    parsed = read_folder(folder())
    assert (parsed.planes, parsed.slots) == (3, 4)
    assert parsed.isls == ((0, 1), (1, 2), (4, 0))
    assert loaded.sky.wiring is not None
    assert loaded.sky.wiring.ground_range_max_km == 1_260.0
    names = loaded.sky.names
    assert names[:2] == ("Kuiper-630 0", "Kuiper-630 1") and names[12:] == ("Tokyo", "Sao-Paulo")
    assert loaded.sky.stations[1].altitude_km == pytest.approx(0.04)
    positions, _ = loaded.sky.states(EPOCH)
    assert positions[0] == pytest.approx((EARTH_RADIUS_KM + 630, 0, 0), abs=20)
    assert loaded.cautions == ()


def test_basic_stations_take_precedence_and_isls_are_optional() -> None:
    texts = folder() | {"ground_stations.basic.txt": "0,Quito,-0.18,-78.47,2850\n"}
    assert [s.name for s in read_folder(texts).stations] == ["Quito"]
    assert read_folder({"tles.txt": texts["tles.txt"]}).isls == ()


def test_an_altitude_that_contradicts_the_mean_motion_is_reported() -> None:
    """Hypatia's own Starlink has this error: 15.19 revolutions a day mean 509 km, not 550."""
    texts = folder(turns=15.19, name="Starlink-550")
    texts["description.txt"] = "max_isl_length_m=5016591.2330984278\n"
    doubts = sky_from_hypatia(texts).cautions
    assert len(doubts) == 2 and all("an orbit at 509 km, but" in line for line in doubts)
    assert "one at 550 km" in doubts[0] and "'Starlink-550 0' implies one at 550 km" in doubts[1]
    assert sky_from_hypatia(folder(turns=13.66, name="Starlink-550")).cautions


def test_shorter_lasers_and_rounded_nodes_contradict_nothing() -> None:
    """Folders of other constellations may set their own range limit and round their nodes."""
    texts = folder()
    texts["description.txt"] = "max_isl_length_m=1973000.0\n"
    line = texts["tles.txt"].splitlines()[6]
    moved = f"{line[:17]}359.9999{line[25:68]}"
    texts["tles.txt"] = texts["tles.txt"].replace(line, moved + str(checksum(moved)))
    assert sky_from_hypatia(texts).cautions == ()
    whole = texts["tles.txt"].replace("3 4\n", "1 12\n", 1)
    assert sky_from_hypatia(texts | {"tles.txt": whole}).cautions == ()


def test_exchanged_numbers_in_the_first_line_are_reported() -> None:
    texts = folder()
    texts["tles.txt"] = "4 3\n" + texts["tles.txt"].partition("\n")[2]
    (doubts,) = sky_from_hypatia(texts).cautions
    assert "says 4 planes of 3" in doubts and "exchanged?" in doubts


@pytest.mark.parametrize(
    ("file", "old", "new", "location"),
    [
        ("tles.txt", "3 4\n", "3 5\n", "12 satellites, not 3 x 5"),
        ("tles.txt", "3 4\n", "three\n", "line 1"),
        ("tles.txt", "51.9000   0.0000", "51.9000   0.0x00", "tles.txt line 4"),
        ("isls.txt", "1 2", "1 12", "isls.txt line 2"),
        ("isls.txt", "1 2", "1 2 3", "isls.txt line 2"),
        ("ground_stations.txt", "35.689500", "135.689500", "ground_stations line 1"),
        ("ground_stations.txt", "-46.636110", "west", "ground_stations line 2"),
        ("description.txt", "=5442958.2030362869", "", "description.txt line 2"),
    ],
)
def test_a_fault_is_reported_with_file_and_line(
    file: str, old: str, new: str, location: str
) -> None:
    texts = folder()
    assert old in texts[file]
    texts[file] = texts[file].replace(old, new, 1)
    with pytest.raises(InputError) as caught:
        read_folder(texts)
    assert caught.value.code == "bad-hypatia" and location in caught.value.message
