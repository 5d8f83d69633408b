"""Stores each output of a run that is to be published as a blob of its own."""

import shutil
import tarfile
from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby, islice
from pathlib import Path
from typing import IO

from meshd.core import RunShard, ShardFinished
from meshd.core.files import listing_of, output_name
from meshd.host.adapters.blob_files import BATCH_FILES_MAX, SMALL_FILE_BYTES, hash_file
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
        if archive:
            _store_archive(archive, shard.options.publish, output, blobs, files)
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


def _store_archive(
    archive: Path, folder: str, spare: Path, blobs: BlobStore, files: list[OutputFile]
) -> None:
    """Store the files of an archive in order, and append each to `files` once it is durable.

    Small files are stored in batches, and a large one goes through the path `spare`.
    """
    with tarfile.open(archive, "r:", encoding="utf-8") as tar:
        members = _named_members(tar, folder, OUTPUT_FILES_MAX - len(files))
        for is_small, group in groupby(members, lambda each: each[1].size <= SMALL_FILE_BYTES):
            while batch := list(islice(group, BATCH_FILES_MAX if is_small else 1)):
                if is_small:
                    cids = blobs.put_batch([_opened(tar, member).read() for _, member in batch])
                    for (name, member), cid in zip(batch, cids, strict=True):
                        files.append(OutputFile(name, cid, member.size))
                else:
                    [(name, member)] = batch
                    with spare.open("wb") as file:
                        shutil.copyfileobj(_opened(tar, member), file)
                    files.append(_adopt(name, spare, blobs))


def _named_members(
    tar: tarfile.TarFile, folder: str, count_max: int
) -> Iterator[tuple[str, tarfile.TarInfo]]:
    """Yield each file of an archive with its published name, or raise MeshError if it has none."""
    regular = (member for member in tar if member.isreg() and not member.issparse())
    for count, member in enumerate(regular):
        name = f"{folder}/{member.name}"
        if fault := name_fault(name):
            message = f"out/ has a file that cannot be published as {name[:300]!r}: {fault}"
            raise MeshError("bad-file-name", message)
        if count >= count_max:
            message = f"a shard can publish {OUTPUT_FILES_MAX:,} files; use more shards"
            raise MeshError("out-files-limit", message)
        yield name, member


def _opened(tar: tarfile.TarFile, member: tarfile.TarInfo) -> IO[bytes]:
    data = tar.extractfile(member)
    assert data is not None
    return data


def _adopt(name: str, path: Path, blobs: BlobStore) -> OutputFile:
    cid, size, checksums = hash_file(path)
    blobs.adopt(path, cid, size, checksums)
    return OutputFile(name, cid, size)
