"""Turns a program's files into separate blobs, so that an update sends only those that changed."""

import os
import zlib
from collections import defaultdict
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from meshd.host.adapters.folder_archive import Entry
from meshd.host.jobfiles.content import BlobSet, Content
from meshd.host.jobfiles.named_files import archive_of, needs_archive
from protocols.bounds import FILES_MAX

BUCKETS = FILES_MAX // 2
"""Number of archives among which the smaller files are divided, if a job cannot list them all."""


def separate_files(
    folder: Path, entries: Collection[Entry], blobs: BlobSet, generated: Mapping[str, bytes]
) -> list[dict[str, Any]]:
    """Add the files below a folder to `blobs`, and return their `File` records.

    Args:
        generated: The contents of a few further files by their paths, unless `entries` has those.
    """
    parents = {entry.path.rpartition("/")[0] for entry in entries}
    leaves = sorted(entry for entry in entries if entry.path not in parents)
    paths = {entry.path for entry in leaves}
    records: list[dict[str, Any]] = [
        {"path": path, "cid": blobs.add(Content.of(content))}
        for path, content in generated.items()
        if path not in paths
    ]
    for number, group in enumerate(_groups(leaves, FILES_MAX - len(records))):
        if len(group) > 1 or needs_archive(folder, group):
            cid = blobs.add(archive_of(folder, group))
            records.append({"path": f"meshd-files-{number}.tar", "cid": cid, "archive": True})
        else:
            path = group[0].path
            records.append({"path": path, "cid": blobs.add(Content.of(folder / path))})
    return records


def _groups(entries: list[Entry], count_max: int) -> list[list[Entry]]:
    """Divide files into at most `count_max` groups, of which a change to one file alters few.

    The largest files stay alone. The others are partitioned by the hashes of their paths.
    """
    if len(entries) <= count_max:
        return [[entry] for entry in entries]
    largest = sorted(entries, key=lambda entry: -entry.size)[: count_max - BUCKETS]
    buckets = defaultdict(list)
    for entry in sorted(set(entries) - set(largest)):
        buckets[zlib.crc32(os.fsencode(entry.path)) % BUCKETS].append(entry)
    return [*([entry] for entry in largest), *buckets.values()]
