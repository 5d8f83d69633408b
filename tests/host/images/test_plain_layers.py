"""A compressed layer is sent as its plain archive, with the same CID however it was computed."""

import errno
import gzip
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from meshd.client.sent_files import remember_files, request_retry
from meshd.host.images import plain_layers, tar_stream
from meshd.host.images.read import read_image
from meshd.host.jobfiles import content
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.cid import cid_of
from protocols.errors import InputError
from protocols.types import Cid
from tests.host.images.image_builder import (
    BuiltLayer,
    Image,
    blob_path,
    file,
    layer,
    write_layout,
)

LAYER = layer(file("data", Random(1).randbytes(10_000)))


class Mislabelled(BuiltLayer):
    """A layer whose file matches the manifest's digest, but not the configuration's `diff_id`."""

    data = gzip.compress(layer(file("other")).tar, mtime=0)


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "cache"


def read(*layers: BuiltLayer) -> tuple[Content, ...]:
    write_layout(Path("app"), Image(layers, architecture="amd64"))
    return read_image("app")["linux/amd64"].layers


def sent(layer: Content) -> tuple[Cid, dict[Cid, bytes]]:
    """Return a layer's CID and its blobs, which are read from the last to the first."""
    blobs = BlobSet()
    cid = blobs.add(layer)
    found = {name: bytes(blob) for name, blob in reversed(blobs.blobs.items())}
    assert all(name == cid_of(data) for name, data in found.items())
    return cid, found


@pytest.mark.parametrize("has_parts", [False, True])
@pytest.mark.parametrize("compression", ["gzip", "zstd"])
def test_blobs_are_those_of_the_plain_archive_whatever_the_cache_holds(
    compression: str, has_parts: bool, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if has_parts:
        monkeypatch.setattr(plain_layers, "BLOB_BYTES_MAX", 8_000)
        monkeypatch.setattr(content, "BLOB_BYTES_MAX", 8_000)
        monkeypatch.setattr(content, "FILE_PART_BYTES", 4_000)
    expected = sent(Content.of(LAYER.tar))
    assert len(expected[1]) == (4 if has_parts else 1)
    packed = replace(LAYER, compression=compression)
    for _ in range(2):
        assert sent(*read(packed)) == expected
    (record,) = cache.glob("meshd/layers/*")
    record.write_bytes(record.read_bytes()[:-5])
    assert sent(*read(packed)) == expected
    monkeypatch.setenv("XDG_CACHE_HOME", str(record))  # No folder can be made below a file.
    assert sent(*read(packed)) == expected


def test_a_disk_that_fills_up_does_not_stop_the_conversion(monkeypatch: pytest.MonkeyPatch) -> None:
    def add(_, chunks) -> None:
        next(chunks)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(content.ContentSpool, "add", add)
    assert sent(*read(LAYER)) == sent(Content.of(LAYER.tar))


def test_a_known_layer_is_not_decompressed_but_its_digest_is_verified(monkeypatch) -> None:
    read(LAYER)
    for module in (plain_layers, tar_stream):
        monkeypatch.delattr(module, "decompressed")
    assert BlobSet().add(*read(LAYER)) == cid_of(LAYER.tar)
    Path("app", blob_path(LAYER.data)).write_bytes(Mislabelled.data)
    with pytest.raises(InputError, match="does not match its digest"):
        read_image("app")


def test_a_wrong_diff_id_is_refused_even_if_the_right_layer_is_known() -> None:
    read(LAYER, layer(file("other")))
    for _ in range(2):
        with pytest.raises(InputError, match="an uncompressed layer does not match its digest"):
            read(Mislabelled(LAYER.tar))


def test_a_layer_of_zeros_stays_compressed_and_a_bomb_is_refused() -> None:
    zeros = bytes(33 << 20)
    honest = layer(file("zeros", zeros), compression="zstd")
    for _ in range(2):
        assert bytes(*read(honest)) == honest.data
    with pytest.raises(InputError, match="unpacks to more than the limit of 65,536 MiB"):
        read(layer(file("bomb", zeros, size=1 << 40), compression="zstd"))


def test_a_retry_notices_that_the_compressed_file_has_changed() -> None:
    blobs = BlobSet()
    blobs.add(*read(LAYER))
    remember_files({"job": "one"}, blobs)
    daemon: Any = SimpleNamespace(post=lambda path: {"job": "one"})
    assert "warnings" not in request_retry(daemon, "one")
    Path("app", blob_path(LAYER.data)).write_bytes(b"rebuilt")
    assert "has changed" in request_retry(daemon, "one")["warnings"][0]
