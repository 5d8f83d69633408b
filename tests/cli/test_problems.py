"""A node's problems are shown at another daemon, as text, with the age of their report."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshd.cli.problems import describe_group, describe_problem
from meshd.client.connection import Client
from meshd.node.health.dossiers import DOSSIER_ROW
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.cli.node_problems import NAME, codes, fill
from tests.patience import until

PROBLEM = {"code": "c", "message": "m", "advice": "a", "age_s": 11_000.0, "witness": None}


@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({}, "c: m (reported 3 h ago); a"),
        ({"age_s": 900_000.0, "witness": "Quito"}, "c: m (seen by Quito 10 days ago); a"),
    ],
)
def test_a_problem_is_described_with_its_age(changes: dict[str, Any], line: str) -> None:
    assert describe_problem(PROBLEM | changes) == line


def test_many_nodes_with_one_problem_share_a_line() -> None:
    group = {"nodes": 10_000, "names": ["s1", "s2"], "first": PROBLEM}
    expected = "10,000 nodes (s1, s2 and 9,998 more), such as s1: m (reported 3 h ago)"
    assert describe_group(group) == expected


@pytest.fixture
def homes(tmp_path: Path) -> Iterator[tuple[Path, Path]]:
    station, satellite = tmp_path / "station", tmp_path / "satellite"
    yield station, satellite
    for home in (station, satellite):
        meshd("down", home=home)


def has_stored(home: Path, code: bytes) -> bool:
    query = "SELECT value FROM rows WHERE key LIKE ? || '%'"
    with closing(sqlite3.connect(home / "store.db")) as database:
        return any(code in value for (value,) in database.execute(query, (DOSSIER_ROW.prefix,)))


@pytest.mark.long
@pytest.mark.extended
def test_a_station_shows_a_satellites_problems_until_they_end(
    homes: tuple[Path, Path], tmp_path: Path
) -> None:
    station, satellite = homes
    address = up(station, "--name", "station")["addresses"][0]
    up(satellite, "--name", NAME, "--blobs-max-mb", "4")
    fill(satellite, tmp_path)
    assert meshd("connect", address, home=satellite).code == 0
    until(lambda: codes(station) == ["file-refused", "store-filling"], WITHIN_S)
    assert "warn  store-filling: 85% of" in meshd("doctor", home=satellite).out
    until(lambda: has_stored(station, b"store-filling"), WITHIN_S)  # That follows after a second.

    assert meshd("down", home=satellite).code == meshd("down", home=station).code == 0
    up(station, "--name", "station")
    doctor = meshd("doctor", home=station)
    assert doctor.code == 0
    assert (
        f"warn  store-filling: {NAME}: 85% of the blob store of 4 MiB is in use (re" in doctor.out
    )
    assert (
        f"file-refused: {NAME}: a file was refused: last.raw" in meshd("status", home=station).err
    )
    assert "file-refused,store-filling (" in meshd("nodes", home=station).out
    text = Client(station).request("GET", "/metrics", None).decode()
    samples = [each for family in text_string_to_metric_families(text) for each in family.samples]
    labels = {"node": NAME, "code": "file-refused"}
    values = {each.name: each.value for each in samples if each.labels == labels}
    assert values["meshd_node_problem"] == 1 and values["meshd_node_problem_age_seconds"] > 0

    up(satellite, "--name", NAME, "--blobs-max-mb", "64")
    until(lambda: codes(station) == ["file-refused"], WITHIN_S)
