"""Checks that a new file is hashed only by the daemon, and that no check is lost by that."""

import os
from pathlib import Path
from typing import Any

import pytest

from meshd.client import download, upload
from meshd.client.connection import Client
from meshd.client.published import list_files, publish_file
from meshd.client.upload import upload_unhashed
from meshd.host.jobfiles import content
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.cid import cid_of
from protocols.errors import InputError, MeshError
from tests.cli.conftest import Homes

PART_BYTES = 50_021
"""Size of the parts of a file in these tests, which no other blob of the shared daemon has."""


@pytest.fixture
def client(daemons: Homes, monkeypatch: pytest.MonkeyPatch) -> Client:
    """Return a client for which every file is large, and has parts if it exceeds 100 kB."""
    monkeypatch.setattr(upload, "ASKED_FIRST_BYTES", 1)
    monkeypatch.setattr(upload, "BLOB_BYTES_MAX", 100_000)
    monkeypatch.setattr(content, "BLOB_BYTES_MAX", 100_000)
    monkeypatch.setattr(content, "FILE_PART_BYTES", PART_BYTES)
    return Client(daemons["dave"])


@pytest.mark.parametrize("size", [70_003, 2 * PART_BYTES + 31_337])
def test_only_a_file_that_the_daemon_may_have_is_hashed_by_the_client(
    client: Client, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    data = os.urandom(size)
    cid = BlobSet().add(Content.of(data))
    monkeypatch.delattr(content, "Hasher")
    assert upload_unhashed(client, Content.of(data)) == cid
    assert b"".join(download.BlobDownload(client, None).chunks(cid)) == data
    assert upload_unhashed(client, Content.of(data)) is None


def test_a_file_that_changes_is_neither_stored_nor_published(
    client: Client, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "file"
    path.write_bytes(bytes(70_009))
    request = client.request

    def change_and_request(*arguments: Any) -> bytes:
        path.write_bytes(os.urandom(70_009))
        return request(*arguments)

    monkeypatch.setattr(client, "request", change_and_request)
    with pytest.raises(InputError, match="changed while it was sent"):
        upload_unhashed(client, Content.of(path))
    with pytest.raises(InputError, match="changed while it was sent"):
        publish_file(client, "changing", Content.of(path))
    assert not list_files(client, "changing", ())["files"]
    assert 70_009 not in [row["bytes"] for row in client.get("/v1/blobs")]


def test_a_daemon_that_lacks_a_field_is_to_be_upgraded(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    post = client.post
    monkeypatch.setattr(client, "post", lambda path, **body: post(path, **body, unknown=1))
    with pytest.raises(MeshError, match=r"unknown field .* earlier release .* upgrade it"):
        upload_unhashed(client, Content.of(bytes(70_019)))


def test_unhashed_blobs_that_cannot_fit_are_refused_before_they_are_sent(client: Client) -> None:
    with pytest.raises(MeshError, match="cannot keep a blob"):
        client.post("/v1/blobs/prepare", blobs={}, unhashed=[1 << 30] * 1_000)


def test_an_upload_fails_if_the_daemon_loses_an_early_blob(client: Client) -> None:
    blobs = BlobSet()
    first = blobs.add(Content.of(os.urandom(20_000)))
    blobs.add(Content.of(os.urandom(20_000)))
    file = client.home / "blobs" / first
    with pytest.raises(MeshError, match=f"lost {first}"):
        upload.upload(client, blobs, lambda *_: file.unlink(missing_ok=True))


def test_a_large_fetched_blob_is_not_read_to_look_for_a_manifest(
    mesh: Homes, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = os.urandom(100_000)
    Client(mesh["alice"]).put_blob(data)
    monkeypatch.delattr(download, "parts_of")
    fetch = download.BlobDownload(Client(mesh["bob"]), "alice")
    assert b"".join(fetch.chunks(cid_of(data))) == data
