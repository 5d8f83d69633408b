"""Names the changed files of a program that has so many that they travel in archives.

A daemon compares two versions by their blobs, and so can only name an archive. The client has the
new archives and can download the old ones.
"""

import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from tempfile import TemporaryFile
from typing import Any

from meshd.base.changes import named_changes
from meshd.client.connection import CHUNK_BYTES, Client
from meshd.host.jobfiles.build import BuiltJob
from protocols.cid import Hasher
from protocols.errors import MeshError

NAMED_FILES_MAX = 200
"""Maximum number of changed files that are named one by one."""


def with_archives_opened(client: Client, answer: dict[str, Any], job: BuiltJob) -> dict[str, Any]:
    """Return the answer to a dry run, with the files in each changed archive among its `changes`.

    It stays as it is if the daemon lacks an old archive, or if one is larger than a single blob.
    """
    before = answer.get("earlier_files", [])
    after = job.spec.get("files", [])
    old = [file for file in before if file not in after]
    new = [file for file in after if file not in before]
    if not any(file.get("archive") for file in (*old, *new)):
        return answer
    try:
        old_files = dict(_contents(old, client.blob_chunks))
        new_files = dict(_contents(new, lambda cid: job.blobs.blobs[cid].chunks()))
    except MeshError, tarfile.TarError:
        return answer
    opened = list(named_changes("file ", old_files, new_files))
    if len(opened) > NAMED_FILES_MAX:
        opened[NAMED_FILES_MAX:] = [f"{len(opened) - NAMED_FILES_MAX:,} more files differ"]
    closed = set(named_changes("file ", _cids(old), _cids(new)))
    others = [change for change in answer["changes"] if change not in closed]
    # Only the mode of a file, or an empty folder, may differ.
    return answer | {"changes": [*others, *opened]} if opened else answer


def _cids(files: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    return {file["path"]: file["cid"] for file in files}


def _contents(
    files: Iterable[Mapping[str, Any]], chunks_of: Callable[[Any], Iterable[bytes]]
) -> Iterator[tuple[str, str]]:
    """Yield the path and the CID of each plain file, and of each file in an archive."""
    for file in files:
        if not file.get("archive"):
            yield file["path"], file["cid"]
            continue
        with TemporaryFile() as copy:
            copy.writelines(chunks_of(file["cid"]))
            copy.seek(0)
            with tarfile.open(fileobj=copy, mode="r:") as archive:
                for member in archive:
                    if member.isfile() and (content := archive.extractfile(member)):
                        hasher = Hasher()
                        for chunk in iter(partial(content.read, CHUNK_BYTES), b""):
                            hasher.update(chunk)
                        yield member.name, hasher.cid()
