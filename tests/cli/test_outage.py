"""Tests of `meshd outage` and `meshd conjunctions --schedule` on a daemon in the background."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import meshd, up
from tests.queries.conjunctions.sample import MESSAGE

pytestmark = pytest.mark.long

CATALOG = """\
OBJECT_NAME,NORAD_CAT_ID,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,\
ARG_OF_PERICENTER,MEAN_ANOMALY,BSTAR,MEAN_MOTION_DOT,MEAN_MOTION_DDOT
one,90001,2026-06-28T10:00:00,15.2,0.0001,53,0,0,0,0,0,0
two,90007,2026-06-28T10:00:00,15.2,0.0001,53,0,0,10,0,0,0
"""
"""Two satellites in one orbit, of which the first is an object of the sample message."""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("outage")
    (folder / "sky.csv").write_text(CATALOG)
    sky = ("--catalog", str(folder / "sky.csv"), "--satellite", "one")
    up(folder, "--name", "one", *sky, "--epoch", "2026-06-28T10:00:00Z")
    yield folder
    meshd("down", home=folder)


def _listed(home: Path) -> Any:
    return meshd("outage", "ls", "--json", home=home).json["outages"]


@pytest.mark.extended
def test_outage_is_cut_from_the_plan_survives_a_restart_and_can_be_cancelled(home: Path) -> None:
    def contacts(span: str) -> int:
        return len(meshd("links", "--for", span, "--json", home=home).json["links"])

    assert contacts("1h") == 1
    add = ("outage", "add", "one", "--at", "2026-06-28T10:30:00Z", "--for", "10m", "--json")
    assert [meshd(*add, home=home).json["changed"] for _ in range(2)] == [True, False]
    assert meshd("restart", home=home).code == 0
    (outage,) = _listed(home)
    assert (outage["name"], outage["until"]) == ("one", "2026-06-28T10:40:00.000Z")
    assert (contacts("1h"), contacts("5h")) == (2, 2)
    assert meshd("outage", "cancel", outage["id"], home=home).code == 0
    assert (_listed(home), contacts("1h")) == ([], 1)
    assert "no planned outage" in meshd("outage", "cancel", "one", home=home).err
    for at, length, why in (("-1h", "1m", "past"), ("+1m", "0s", "0s"), ("+40d", "1m", "30 days")):
        assert why in meshd("outage", "add", "one", f"--at={at}", "--for", length, home=home).err


def test_newest_message_is_scheduled_once_and_other_objects_are_listed(home: Path) -> None:
    def schedule(*texts: str) -> list[str]:
        files = [home / f"{number}.cdm" for number in range(len(texts))]
        for file, text in zip(files, texts, strict=True):
            file.write_text(text)
        flags = ("--schedule", "--pause", "10m", "--json")
        run = meshd("conjunctions", *map(str, files), *flags, home=home)
        return [each["result"] for each in run.json["schedule"]]

    newer = MESSAGE.replace("27T08", "27T09").replace("12:00:00.250", "12:00:03.250")
    assert schedule(MESSAGE) == ["scheduled", "not-a-node"]
    assert schedule(MESSAGE) == ["already-scheduled", "not-a-node"]
    assert schedule(newer, MESSAGE) == ["superseded", "superseded", "rescheduled", "not-a-node"]
    assert [each["at"] for each in _listed(home)] == ["2026-06-28T11:55:03.250Z"]
    assert meshd("outage", "cancel", "one", home=home).code == 0
