"""Tests `meshd blob put`, `ls` and `get`, which writes either the whole blob or nothing."""

import os
import subprocess
from pathlib import Path
from unittest.mock import ANY

import pytest

from meshd.client.connection import Client
from protocols.cid import cid_of
from protocols.manifest import FilePart, encode_manifest
from tests.cli.conftest import MESHD, Homes, meshd

ABSENT = cid_of(b"nobody put this")
"""The CID of a blob that no daemon has."""


@pytest.mark.long
@pytest.mark.parametrize("data", [b"", b"orbit", bytes(range(256)) * 12_000])
def test_a_stored_file_is_fetched_by_its_cid(daemons: Homes, tmp_path: Path, data: bytes) -> None:
    (tmp_path / "in").write_bytes(data)
    first = meshd("blob", "put", str(tmp_path / "in"), home=daemons["dave"])
    assert (first.code, first.out) == (0, cid_of(data) + "\n"), first.err
    second = meshd("blob", "put", str(tmp_path / "in"), "--json", home=daemons["dave"])
    assert second.json == {"cid": cid_of(data), "bytes": len(data)}
    out = tmp_path / "out"
    out.write_text("what was there before")
    fetched = meshd("blob", "get", cid_of(data), "-o", str(out), "--json", home=daemons["dave"])
    assert fetched.json == {"cid": cid_of(data), "bytes": len(data), "file": str(out)}
    assert out.read_bytes() == data
    assert sorted(path.name for path in tmp_path.iterdir()) == ["in", "out"]
    rows = meshd("blob", "ls", "--json", home=daemons["dave"]).json
    assert {"cid": cid_of(data), "bytes": len(data), "kept": True, "held_by": ANY} in rows


@pytest.mark.long
def test_a_stored_file_is_pinned_until_it_is_released_and_spares_a_shared_part(
    daemons: Homes, tmp_path: Path
) -> None:
    home = daemons["dave"]
    client = Client(home)

    def kept() -> set[str]:
        rows = client.get("/v1/blobs")
        return {row["cid"] for row in rows for each in row["held_by"] if each["kind"] == "kept"}

    before = kept()
    # A file that looks like a manifest is stored as the one part of a real manifest.
    data = encode_manifest([FilePart(cid_of(os.urandom(8)), 8)])
    (tmp_path / "in").write_bytes(data)
    first = meshd("blob", "put", str(tmp_path / "in"), home=home).out.strip()
    assert kept() - before == {first, cid_of(data)}
    second = client.put_blob(encode_manifest([FilePart(cid_of(data), len(data))] * 2))
    assert meshd("blob", "keep", "--drop", first, home=home).code == 0
    assert kept() - before == {second, cid_of(data)}
    assert meshd("blob", "keep", "--drop", second, home=home).code == 0
    assert kept() == before


@pytest.mark.long
def test_blob_goes_through_pipes(daemons: Homes) -> None:
    data = os.urandom(700_000)
    home = ("--home", str(daemons["dave"]))
    put = subprocess.run(
        [*MESHD, "blob", "put", "-", *home], input=data, capture_output=True, check=True
    )
    cid = put.stdout.decode().strip()
    assert cid == cid_of(data)
    fetched = subprocess.run([*MESHD, "blob", "get", cid, *home], capture_output=True, check=True)
    assert fetched.stdout == data
    assert f"{cid}  700.0 kB  yes" in meshd("blob", "ls", home=daemons["dave"]).out


@pytest.mark.long
def test_a_damaged_blob_never_replaces_a_file(daemons: Homes, tmp_path: Path) -> None:
    (tmp_path / "in").write_bytes(b"true")
    cid = meshd("blob", "put", str(tmp_path / "in"), home=daemons["dave"]).out.strip()
    (daemons["dave"] / "blobs" / cid).write_bytes(b"fals")
    out = tmp_path / "out"
    out.write_text("what was there before")
    fetched = meshd("blob", "get", cid, "-o", str(out), home=daemons["dave"])
    assert (fetched.code, fetched.err.endswith("[blob-damaged]\n")) == (1, True)
    assert out.read_text() == "what was there before"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["in", "out"]


@pytest.mark.parametrize(
    ("arguments", "exit_code", "code"),
    [
        (("get", ABSENT, "-o", "{}/x"), 4, "blob-missing"),
        (("get", "Qm" + "x" * 44, "-o", "{}/x"), 2, "bad-cid"),
        (("get", ABSENT, "--json"), 2, "usage"),
        (("put", "{}/none"), 2, "unreadable-file"),
        (("put", "{}"), 2, "unreadable-file"),
    ],
)
def test_a_bad_blob_command_fails_with_its_code(
    daemons: Homes, tmp_path: Path, arguments: tuple[str, ...], exit_code: int, code: str
) -> None:
    argv = [argument.format(tmp_path) for argument in arguments]
    run = meshd("blob", *argv, home=daemons["dave"])
    assert (run.code, run.err.endswith(f"[{code}]\n")) == (exit_code, True), run.err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_an_unwritable_output_is_refused(daemons: Homes, tmp_path: Path) -> None:
    (tmp_path / "in").write_bytes(b"orbit")
    cid = meshd("blob", "put", str(tmp_path / "in"), home=daemons["dave"]).out.strip()
    refused = meshd("blob", "get", cid, "-o", f"{tmp_path}/no/x", home=daemons["dave"])
    assert (refused.code, refused.err.endswith("[unwritable-file]\n")) == (1, True)
    device = meshd("blob", "get", cid, "-o", "/dev/null", home=daemons["dave"])
    assert device.code == 0
    assert Path("/dev/null").is_char_device()
    assert meshd("blob", "ls", home=tmp_path).code == 3


@pytest.mark.long
def test_blob_is_fetched_over_two_hops_and_kept(mesh: Homes, tmp_path: Path) -> None:
    data = os.urandom(500_000)
    (tmp_path / "in").write_bytes(data)
    cid = meshd("blob", "put", str(tmp_path / "in"), home=mesh["alice"]).out.strip()
    out = tmp_path / "out"
    command = ("blob", "get", cid, "--from", "alice", "-o", str(out), "--json")
    fetched = meshd(*command, home=mesh["carol"]).json
    assert (fetched["bytes"], fetched["from"], fetched["resumed_bytes"]) == (len(data), "alice", 0)
    assert out.read_bytes() == data
    answer = meshd("blob", "keep", cid, "--json", home=mesh["carol"]).json
    assert answer == {"cid": cid, "kept": True, "here": True}
    assert meshd("blob", "keep", cid, "--drop", home=mesh["carol"]).code == 0


def test_a_blob_missing_at_its_source_is_reported(mesh: Homes) -> None:
    missing = meshd("blob", "get", ABSENT, "--from", "alice", home=mesh["carol"])
    assert (missing.code, missing.err.endswith("[blob-missing]\n")) == (4, True)
    stranger = meshd("blob", "get", ABSENT, "--from", "nobody", home=mesh["carol"])
    assert stranger.code == 4 and "nobody" in stranger.err
