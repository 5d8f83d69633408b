"""Tests that the small outputs of a shard are stored in batches, and that none is lost or leaks."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from meshd.core import RunShard, ShardFinished
from meshd.host.adapters import blob_store
from meshd.host.adapters.blob_store import PARTIAL_FOLDER, BlobStore
from meshd.host.adapters.folder_archive import list_entries, pack
from meshd.host.workers import output_files

CONTENTS = {"a": b"same", "b": b"same", "c": b"", "d": bytes(70_000), "e": b"e", "f": bytes(60_000)}
"""The files that a shard leaves in `out/`, of which "d" is too large for a batch."""


def stored(folder: Path, blobs: BlobStore) -> ShardFinished:
    (out := folder / "out").mkdir()
    for name, data in CONTENTS.items():
        (out / name).write_bytes(data)
    with (folder / "out.tar").open("wb") as archive:
        pack(out, list_entries(out), archive)
    shard = cast(RunShard, SimpleNamespace(run="run", options=SimpleNamespace(publish="p")))
    finished = ShardFinished("run", "ok", data=b"")
    return output_files.store_outputs(
        shard, finished, blobs.fresh_path(), folder / "out.tar", blobs
    )


def test_outputs_are_synced_and_listed_in_order(tmp_path: Path, monkeypatch) -> None:
    blobs = BlobStore(tmp_path / "blobs", 1 << 20)
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(os.fstat(file).st_ino))
    monkeypatch.setattr(blob_store, "fsync_path", lambda path: synced.append(path.stat().st_ino))
    files = stored(tmp_path, blobs).to_publish
    assert [(it.name[2:], blobs.get(it.cid)) for it in files] == list(CONTENTS.items())
    assert {(blobs.folder / it.cid).stat().st_ino for it in files} <= set(synced)
    assert synced.count(blobs.folder.stat().st_ino) == 4  # two batches, "d" and the listing


@pytest.mark.parametrize("code", ["store-full", "out-files-limit"])
def test_a_failure_names_every_file_that_was_stored(tmp_path: Path, monkeypatch, code: str) -> None:
    blobs = BlobStore(tmp_path / "blobs", 120_000 if code == "store-full" else 1 << 20)
    if code == "out-files-limit":
        monkeypatch.setattr(output_files, "OUTPUT_FILES_MAX", 5)
    finished = stored(tmp_path, blobs)
    assert finished.code == code
    assert set(blobs.cids()) == {file.cid for file in finished.to_publish} != set()
    assert not any((blobs.folder / PARTIAL_FOLDER).iterdir())
