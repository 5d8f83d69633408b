"""Indexes the folder of a blob store when a daemon starts, and removes what a crash left there."""

import os
from pathlib import Path

from meshd.core.blob_ledger import BlobLedger
from meshd.host.adapters.blob_check import has_content
from meshd.host.adapters.blob_files import write_in_place
from meshd.host.adapters.partial_blob import HELD, PartialBlob
from meshd.host.adapters.small_blobs import SmallBlobs
from protocols.cid import check, cid_of
from protocols.errors import MeshError
from protocols.types import Cid

RELEASED_SUFFIX = ".released"
"""The suffix of the empty marker file that records that a blob may be evicted."""


def scan_partials(folder: Path, ledger: BlobLedger) -> dict[Cid, PartialBlob]:
    """Add the incomplete blobs of an earlier run to a ledger as paused, and return them.

    Their data is checked only as they resume.
    """
    partials: dict[Cid, PartialBlob] = {}
    folder.mkdir(mode=0o700, exist_ok=True)
    for path in sorted(folder.iterdir(), key=lambda path: path.stat().st_mtime_ns):
        if is_blob_name(path.name) and path.with_name(path.name + HELD).exists():
            partial = PartialBlob.find(path)
            if partial is None or len(partials) >= ledger.partials_max:
                PartialBlob(path, 0).drop()
                continue
            cid = Cid(path.name)
            partials[cid] = partial
            ledger.add_partial(cid, partial.size)
            ledger.pause_partial(cid)
        elif not (path.name.endswith(HELD) and path.with_suffix("").exists()):
            path.unlink(missing_ok=True)  # a leftover that cannot be resumed
    return partials


def restore_small(
    folder: Path, small: SmallBlobs, copied: set[str], damaged: dict[str, None]
) -> None:
    """Restore files from their second copies, and add each copy to `copied` or to `damaged`."""
    for name, data in small.load():
        if cid_of(data) != name:
            damaged[name] = None
            continue
        copied.add(name)
        if not has_content(folder / name, data):
            write_in_place(folder / name, data)


def scan_blobs(folder: Path, ledger: BlobLedger, copied: set[str]) -> None:
    """Add the complete blobs to a ledger, oldest first. Those in `copied` have a second copy."""
    with os.scandir(folder) as listing:
        files = {each.name: each for each in listing if each.is_file(follow_symlinks=False)}
    blobs = [(each.stat(), Cid(name)) for name, each in files.items() if is_blob_name(name)]
    for status, cid in sorted(blobs, key=lambda blob: (blob[0].st_mtime_ns, blob[1])):
        ledger.add(cid, status.st_size, has_copy=cid in copied)
        ledger.set_released(cid, is_released=cid + RELEASED_SUFFIX in files)
    for name in files:
        if name.endswith(RELEASED_SUFFIX) and name.removesuffix(RELEASED_SUFFIX) not in files:
            (folder / name).unlink()  # It would release a blob that is stored anew.


def is_blob_name(name: str) -> bool:
    """Return whether the name of a file is a content id."""
    try:
        check(name)
    except MeshError:
        return False
    return True
