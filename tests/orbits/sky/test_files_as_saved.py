"""Tests that files saved by Windows tools, spreadsheets and browsers load like the originals."""

import gzip
import io
import zipfile
from dataclasses import replace
from pathlib import Path
from random import Random

import numpy as np
import pytest

from meshd.base.intake.places import split_places
from meshd.host.adapters.sky_files import load_sky, load_stations
from meshd.host.adapters.user_files import read_user_settings, read_user_text
from meshd.queries.interchange.ion import read_ion
from protocols.errors import InputError
from protocols.types import HOUR
from sim.experiment import open_scenario, prepare
from sim.scenario.files import to_toml
from tests.orbits.sky.omm_writers import MESSAGES, WRITERS
from tests.orbits.sky.orbit_tables import HIGH, LOW, OEM, T0, omm, sgp4_states
from tests.orbits.sky.sample_catalog import LINES, TLE, loaded

ORBITS = {"TLE": TLE, "OEM": OEM} | {name: write(MESSAGES) for name, write in WRITERS.items()}
"""A sample text in each format of orbital data, keyed by the format's name."""

PLAN = "@ 2026/06/28-12:00:00\na contact +0 +9 1 2 9\na contact +0 +9 2 1 9\na range +0 +9 1 2 1\n"
"""A minimal contact plan in ION format."""

STATIONS = "name,latitude_deg,longitude_deg,altitude_m\nTromsø,69.66,18.94,132\n"
"""A CSV table of one ground station, whose name is not ASCII."""


def zipped(text: str) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        archive.writestr("folder/file", text)
        archive.writestr("__MACOSX/folder/._file", b"\0\5")
    return data.getvalue()


SAVED = {
    "Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-be"),
    "old Mac": lambda text: text.replace("\n", "\r").encode(),
    "pasted": lambda text: ("\n" + text.replace("\n", "\xa0\n")).encode(),
    "gzip": lambda text: gzip.compress(text.encode("utf-16")),
    "zip": zipped,
}
"""Functions that encode a text as various programs would save it, keyed by a description."""


@pytest.mark.long
@pytest.mark.parametrize("how", SAVED)
def test_every_format_is_read_however_it_was_saved(tmp_path: Path, how: str) -> None:
    def saved(text: str) -> Path:
        (tmp_path / "file").write_bytes(SAVED[how](text))
        return tmp_path / "file"

    for name, text in ORBITS.items():
        for title in ("", "# downloaded on Monday\n"):
            sky = load_sky([str(saved(title + text))])
            assert (sky.sky.digest, sky.refused) == (loaded(text).sky.digest, ()), name
    assert read_ion(read_user_text(saved(PLAN)), 0).plan.digest == read_ion(PLAN, 7).plan.digest
    assert load_stations([str(saved(STATIONS))]) == load_stations(["Tromsø=69.66,18.94,132"])
    clean = open_scenario("quickstart")
    assert open_scenario(str(saved(to_toml(clean.scenario)))).scenario == clean.scenario


def test_a_file_in_a_legacy_encoding_is_refused_with_its_line(tmp_path: Path) -> None:
    (tmp_path / "stations.csv").write_bytes("name,lat,lon\nŁódź,51.8,19.5\n".encode("cp1250"))
    with pytest.raises(InputError, match=r"stations\.csv line 2 is not UTF-8; save it as UTF-8"):
        load_stations([str(tmp_path / "stations.csv")])


def test_quoted_text_keeps_its_blanks_and_a_bomb_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a").write_text('name\xa0= "a\xa0b"', "utf-8")
    assert read_user_settings(tmp_path / "a") == 'name = "a\xa0b"'
    (tmp_path / "a").write_bytes(gzip.compress(b" " * 2**21))
    with pytest.raises(InputError, match="larger than"):
        read_user_settings(tmp_path / "a")


def test_a_german_spreadsheet_of_stations(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text('Antennen;;\nLon;Lat;Name\n18,4;-33,9;"Kap; Süd"\n', "utf-8")
    (station,) = load_stations(["a.csv"], tmp_path)
    assert (station.name, station.latitude_deg, station.longitude_deg) == ("Kap; Süd", -33.9, 18.4)


def test_a_number_continues_the_place_before_it() -> None:
    places = split_places(["London,Esrange=67.88,21.07,340,Sydney", "-33.9,18.4;33.9,18.4"])
    assert places == ["London", "Esrange=67.88,21.07,340", "Sydney", "-33.9,18.4", "33.9,18.4"]
    assert [s.altitude_km for s in load_stations(places)][1] == 0.34
    with pytest.raises(InputError, match="twice"):
        load_stations(["-33.9S,18.4E"])


@pytest.mark.parametrize("seed", range(5))
def test_order_and_division_of_files_make_no_other_sky(seed: int) -> None:
    sets = ["".join(LINES[at : at + 3]) for at in range(0, len(LINES), 3)]
    Random(seed).shuffle(sets)
    assert loaded("".join(sets[:20]), "".join(sets[15:])).sky.digest == loaded(TLE).sky.digest


def test_satellites_without_a_number_are_told_apart() -> None:
    new = omm(replace(LOW, norad_id=99_999), replace(HIGH, norad_id=99_999))
    assert sorted(loaded(new).sky.names) == ["HIGH", "LOW"]


def test_the_set_of_each_instant_counts_and_no_other_enters_the_digest() -> None:
    later = replace(LOW, epoch=T0 + 6 * HOUR)
    both = loaded(omm(later, LOW))
    at = np.array([T0 - HOUR, later.epoch - 1, later.epoch])
    right = np.concatenate([sgp4_states(LOW, at[:2]), sgp4_states(later, at[2:])])
    assert np.abs(both.sky.states_at(at)[0][:, 0] - right[:, :3]).max() < 1e-5
    early = both.during(T0, T0 + HOUR)
    assert early.sky.digest == loaded(omm(LOW)).sky.digest
    assert [each.reason for each in early.refused] == ["its epoch is after the requested time"]
    assert "no elements from before that time" in both.warnings(T0 - HOUR)[-1]


@pytest.mark.long
def test_a_scenario_has_its_own_stations_and_names_a_bad_set(tmp_path: Path) -> None:
    (tmp_path / "sky.tle").write_text(TLE.replace(LINES[2], LINES[2].replace(" 87.", " 86.")))
    (tmp_path / "own.csv").write_text(STATIONS, "utf-8")
    (tmp_path / "a.toml").write_text(
        'name="a"\nquestion=""\nmethod=""\nexpectation=""\nduration="14h"\ncatalog="sky.tle"\n'
        'epoch="2025-09-23T07:00:00Z"\nstations=["own.csv", "Cape=-33.9,18.4"]'
    )
    topology = prepare(open_scenario(str(tmp_path / "a.toml")))
    assert topology.stations == ("Tromsø", "Cape") and len(topology.names) == 29 + 2
    assert "line 3" in topology.warnings[1] and "checksum" in topology.warnings[1]
