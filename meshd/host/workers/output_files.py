"""Stores each output of a run that is to be published as a blob of its own."""

from __future__ import annotations

import shutil
import tarfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from meshd.core import RunShard, ShardFinished
from meshd.core.files import listing_of, output_name
from meshd.host.adapters.blob_files import hash_file
from meshd.host.adapters.blob_store import BlobStore
from meshd.network.files.names import name_fault
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.files import OUTPUT_FILES_MAX, OutputFile


def store_outputs(
    shard: RunShard, finished: ShardFinished, output: Path, archive: Path | None, blobs: BlobStore
) -> ShardFinished:
    """Store a run's output and the files of its archive, and return a result that lists them.

    An empty output is left out. This blocks on the disk, so it must run in a thread.

    Returns:
        The result, or a failure that still names the files that were stored before it.
    """
    files: list[OutputFile] = []
    try:
        if finished.data is not None:
            output.write_bytes(finished.data)
        if size := output.stat().st_size:
            if size > shard.output_bytes_max:
                message = f"the output is {size} bytes; the limit is {shard.output_bytes_max}"
                raise MeshError("output-limit", message)
            files.append(_adopt(output_name(shard), output, blobs))
        for name in _unpacked(archive, shard.options.publish, output) if archive else ():
            if len(files) >= OUTPUT_FILES_MAX:
                message = f"a shard can publish {OUTPUT_FILES_MAX:,} files; use more shards"
                raise MeshError("out-files-limit", message)
            files.append(_adopt(name, output, blobs))
        listing = listing_of(files)
        output.write_bytes(listing)
        listed = _adopt("listing", output, blobs)
    except MeshError as error:
        return ShardFinished(shard.run, error.code, error.message, to_publish=tuple(files))
    except (OSError, tarfile.TarError) as error:
        message = f"cannot store the files to publish: {error}"
        return ShardFinished(shard.run, "store-failed", message, to_publish=tuple(files))
    return replace(
        finished,
        output=listed.cid,
        output_bytes=listed.size,
        data=listing if listed.size <= PUSHED_BYTES_MAX else None,
        out_files=(),
        to_publish=tuple(files),
    )


def _unpacked(archive: Path, folder: str, target: Path) -> Iterator[str]:
    """Write one file of an archive after another to `target`, and yield the name of each."""
    with tarfile.open(archive, "r:", encoding="utf-8") as members:
        for member in members:
            if not member.isreg() or member.issparse():
                continue
            name = f"{folder}/{member.name}"
            if fault := name_fault(name):
                message = f"out/ has a file that cannot be published as {name[:300]!r}: {fault}"
                raise MeshError("bad-file-name", message)
            data = members.extractfile(member)
            assert data is not None
            with target.open("wb") as file:
                shutil.copyfileobj(data, file)
            yield name


def _adopt(name: str, path: Path, blobs: BlobStore) -> OutputFile:
    cid, size, checksums = hash_file(path)
    blobs.adopt(path, cid, size, checksums)
    return OutputFile(name, cid, size)
