"""`diff` predicts the bytes and the time of an update, and fetches and the status show savings."""

import random
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.cli import project as commands
from meshd.cli import status, transfer_progress
from meshd.client import Job, Placement
from meshd.client.download import BlobDownload
from meshd.client.project.item import ItemPlan
from meshd.client.project.transfers import estimate_transfers
from meshd.host.jobfiles.content import Content
from meshd.orbits.sky.timescale import parse_time
from protocols.cid import cid_of
from protocols.manifest import FilePart, encode_manifest
from protocols.pack import BASES_MAX
from protocols.types import SECOND
from sim import Simulation

RATE_BPS = 256_000
PROJECT = """
[project]
name = "harbour"
version = "1.0"

[tool.meshd.resident.watch]
program = "watch:main"
file = ["data"]
on = ["sat"]
healthy-after = "1s"
"""


def table(seed: int, rows: int = 20_000) -> bytes:
    numbers = random.Random(seed)
    return "".join(f"{row},{numbers.random():.6f},ship\n" for row in range(rows)).encode()


def cables(**cable: float) -> dict:
    return {
        "members": ["ground", "sat"],
        "cables": [{"between": ["ground", "sat"], **cable}],
        "node": {"blobs": "cached"},
        "duration": "2h",
    }


def transfers(client, project: Path) -> list[dict]:
    return [each for item in client.diff(project)["items"] for each in item["transfers"]]


def saved(client) -> int:
    return client.status()["saved_received_bytes"]


def apply(mesh: Simulation, project: Path, version: int) -> float:
    """Apply a project, and return the seconds until the satellite has its files."""
    began_s = mesh.now_s
    mesh.client("ground").apply(project)
    while True:
        mesh.run_for("100ms")
        programs = mesh.client("sat").residents()
        if programs and programs[0]["nodes"][0]["version"] == version:
            used_s = mesh.now_s - began_s
            mesh.run_for("30s")
            return used_s


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "watch.py").write_text("import time\n\ndef main(client):\n    time.sleep(1e6)\n")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/ships.csv").write_bytes(table(1))
    return tmp_path


@pytest.mark.long
def test_the_estimates_of_updates_agree_with_their_transfers(project):
    edits = {
        "ships.csv": table(1).replace(b"\n9000,", b"\n9000.5,"),
        "boats.csv": table(2),
        "noise.bin": random.Random(3).randbytes(200_000),
    }
    with Simulation(cables(rate_bps=RATE_BPS), allow_commands=True) as mesh:
        mesh.run_for("3m")
        ground = mesh.client("ground")
        sat = mesh.client("sat")
        apply(mesh, project, 1)
        assert transfers(ground, project) == []
        for version, (name, data) in enumerate(edits.items(), 2):
            (project / "data" / name).write_bytes(data)
            blobs = ground._client.get("/v1/blobs")
            (estimate,) = transfers(ground, project)
            assert ground._client.get("/v1/blobs") == blobs
            assert (estimate["node"], estimate["whole_bytes"]) == ("sat", len(data))
            before = saved(sat)
            used_s = apply(mesh, project, version)
            sent = len(data) - (saved(sat) - before)
            assert estimate["bytes"] == pytest.approx(sent, rel=0.1, abs=2_000)
            assert estimate["takes_s"] == pytest.approx(used_s, rel=0.25, abs=1.5)

        cid = sat._client.put_blob(table(4))
        download = BlobDownload(ground._client, "sat")
        assert b"".join(download.chunks(cid)) == table(4)
        assert download.facts["bytes"] == len(table(4))
        assert download.facts["saved_bytes"] > len(table(4)) / 2
        assert sat.status()["saved_sent_bytes"] >= download.facts["saved_bytes"]

        cid = sat._client.put_blob(
            b"".join(b"%d," % (n % 9) for n in range(50_000))
        )  # One piece is enough.
        download = BlobDownload(ground._client, "sat")
        assert len(b"".join(download.chunks(cid))) == 100_000
        assert download.facts["saved_bytes"] > 99_000


@pytest.mark.long
def test_an_unknown_rate_gives_both_sizes_and_no_time(project):
    with Simulation(cables(), allow_commands=True) as mesh:
        mesh.run_for("10s")
        ground = mesh.client("ground")
        apply(mesh, project, 1)
        assert status._saved(ground.status()) == []
        (project / "data/ships.csv").write_bytes(table(1) + b"end\n")
        (estimate,) = transfers(ground, project)
        assert commands._describe_transfer(estimate).startswith("sends up to 388.9 kB to sat, or ")
        assert estimate["bytes"] < 1_000
        assert estimate["notes"] == [
            "the time is unknown: the rate of a standing link is not known"
        ]


@pytest.mark.long
@pytest.mark.parametrize("rate_bps", [1e9, 1e6])
def test_the_contact_plan_decides_whether_anything_is_packed(project, rate_bps):
    (project / "pyproject.toml").write_text(PROJECT.replace('"sat"', '"s-1-1"'))
    link = {"isl": "none", "ground_rate_bps": rate_bps}
    scenario = {"constellation": "D:8000:0:2/1/0", "stations": ["Singapore"], "link": link}
    with Simulation(scenario, allow_commands=True) as mesh:
        mesh.run_for("10s")
        (estimate,) = transfers(mesh.client("Singapore"), project)
    assert (estimate["bytes"] == estimate["whole_bytes"]) == (rate_bps == 1e9)
    assert estimate["takes_s"] == pytest.approx(8 * estimate["bytes"] / rate_bps, abs=0.1)


@pytest.mark.long
@pytest.mark.parametrize("listed_size", [None, 100_000])
def test_an_old_version_that_the_daemon_lacks_is_named(listed_size):
    """The blob is missing before the dry run, or is lost between that and its download."""
    item = ItemPlan("standing", "sizes", "update", receivers={"sat": True})
    item.blobs.add(Content.of(random.Random(1).randbytes(100_000)))
    item.earlier_blobs = {cid_of(b"gone"): listed_size}
    with Simulation(cables()) as mesh:
        mesh.run_for("10s")
        (estimate,) = estimate_transfers(mesh.client("ground")._client, item)
    assert estimate["bytes"] == 100_000
    assert "the old version is not at hand to compare with" in estimate["notes"]


@pytest.mark.long
def test_the_expected_start_of_a_job_follows_from_the_pack_of_its_file(project):
    """The file takes 61 s as it is, and its pack a third of that."""
    (project / "data/ships.csv").write_bytes(table(1, 100_000))
    job = Job(command=["true"], files=["data"], placement=Placement(nodes=("sat",)), guardians=1)
    with Simulation(cables(rate_bps=RATE_BPS), allow_commands=True) as mesh:
        mesh.run_for("3m")
        ground = mesh.client("ground")
        name = ground.submit(job, folder=project)
        mesh.run_for("5s")
        wait = ground.job(name)["wait"]
        ground.wait(name)
        started = ground.job(name)["ended_at"]
    assert wait["message"].endswith("or sooner if they shrink on the way")
    assert abs(parse_time(wait["expected_start"]) - parse_time(started)) < 5 * SECOND


@pytest.mark.long
def test_each_part_of_a_download_finds_the_same_part_of_the_old_file():
    """The file has more parts than a request offers bases."""
    old = [random.Random(number).randbytes(20_000) for number in range(BASES_MAX + 4)]
    with Simulation(cables(rate_bps=RATE_BPS)) as mesh:
        mesh.run_for("3m")
        sat = mesh.client("sat")._client
        for parts in (old, [b"new" + part[3:] for part in old]):
            listed = [FilePart(sat.put_blob(part), len(part)) for part in parts]
            download = BlobDownload(mesh.client("ground")._client, "sat")
            content = download.chunks(sat.put_blob(encode_manifest(listed)))
            assert b"".join(content) == b"".join(parts)
    assert download.facts["saved_bytes"] > 0.98 * sum(map(len, old))


def test_the_jump_to_a_pack_is_not_shown_as_a_rate(monkeypatch):
    shown = []
    monkeypatch.setattr(transfer_progress, "time", SimpleNamespace(monotonic=count().__next__))
    progress = transfer_progress.TransferProgress(quiet=True)
    monkeypatch.setattr(progress, "show", shown.append)
    for done, saved_bytes in (1_000, 0), (50_000, 90_000), (60_000, 90_000):
        progress.advance(done, 100_000, saved_bytes)
    assert shown[1:] == [
        "50.0 kB of 100.0 kB (50%), 90.0 kB saved",
        "60.0 kB of 100.0 kB (60%), 10.0 kB/s unpacked, 4.0 s left, 90.0 kB saved",
    ]
