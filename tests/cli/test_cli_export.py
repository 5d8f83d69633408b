"""Tests that `meshd export` writes files atomically, needs a new folder, and reports errors."""

import json
from pathlib import Path

import pytest

from sim.scenario.files import EXPERIMENTS
from tests.cli.conftest import meshd

pytestmark = pytest.mark.long

ONEWEB = EXPERIMENTS / "oneweb-2025-09-23.tle"
"""A TLE catalog of the real OneWeb constellation."""

SKY = ("--constellation", "iridium", "--stations", "London,Sydney", "--for", "2m")
"""Options that export two minutes of Iridium with two ground stations."""

AT = ("--at", "2026-01-01T00:00:00Z")
"""The option that fixes the start time of an export."""


@pytest.mark.parametrize(
    ("format_", "content"),
    [
        ("ion", "a contact +"),
        ("czml", '"id": "document"'),
        ("graphml", "<graphml"),
        ("gexf", "<spell start="),
    ],
)
def test_a_format_goes_to_a_file_or_to_stdout(tmp_path: Path, format_: str, content: str) -> None:
    export = meshd("export", format_, *SKY, *AT)
    assert export.code == 0 and content in export.out
    file = tmp_path / "file"
    answer = meshd("export", format_, *SKY, *AT, "-o", str(file), "--json").json
    assert file.read_text() == export.out
    assert (answer["format"], answer["bytes"]) == (format_, file.stat().st_size)
    assert answer["contacts"] > 100
    assert [path.name for path in tmp_path.iterdir()] == ["file"]


def test_an_exported_ion_plan_gives_the_same_route(tmp_path: Path) -> None:
    path = str(tmp_path / "iridium.ionrc")
    assert meshd("export", "ion", *SKY, *AT, "-o", path).code == 0
    direct = meshd(
        "route",
        "London",
        "Sydney",
        "--constellation",
        "iridium",
        "--at",
        "2026-01-01T00:01:00Z",
        "--json",
    ).json
    planned = meshd(
        "route", "London", "Sydney", "--plan", path, "--at", "2026-01-01T00:01:00Z", "--json"
    )
    assert planned.json["hops"] == direct["hops"]
    # The exported ranges are per minute, so each of the seven links can be off by the distance
    # covered in half a minute at a few km/s.
    assert planned.json["rtt_ms"] == pytest.approx(direct["rtt_ms"], abs=2.0)


def test_a_hypatia_folder_is_written_and_never_overwritten(tmp_path: Path) -> None:
    folder = tmp_path / "kuiper"
    command = (
        "export",
        "hypatia",
        "--constellation",
        "hypatia:kuiper_630",
        "--for",
        "2s",
        "--step",
        "1s",
    )
    answer = meshd(*command, "-o", str(folder), "--json").json
    assert answer["files"] == sum(path.is_file() for path in folder.rglob("*")) == 10
    again = meshd(*command, "-o", str(folder), "--json")
    assert (again.code, again.json["error"]["code"]) == (2, "bad-output")
    route = meshd("route", "Manila", "Dalian", "--catalog", str(folder), "--json").json
    assert [name.split()[-1] for name in route["path"][1:-1]] == ["184", "183", "217"]


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("pdf", *SKY), "bad-format"),
        (("hypatia", "--catalog", str(ONEWEB), "-o", "x"), "not-hypatia"),
        (("hypatia", "--constellation", "hypatia:kuiper_630"), "usage"),
        (("ion",), "usage"),
        (("ion", *SKY, "-o", "/nowhere/file"), "bad-output"),
        (("ion", *SKY, "--for", "32d"), "bad-duration"),
    ],
)
def test_an_invalid_export_is_refused(arguments: tuple[str, ...], code: str) -> None:
    run = meshd("export", *arguments, "--json")
    assert run.code == 2
    assert json.loads(run.out)["error"]["code"] == code
