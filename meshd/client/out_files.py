"""Downloads the files that a job's programs wrote to `out/`, other than `result` and `state`."""

import tempfile
from pathlib import Path
from typing import Any

from meshd.base.names import some_names
from meshd.client.connection import Client
from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.adapters.folder_archive import unpack
from meshd.host.adapters.output_file import check_writable, overwrite
from meshd.host.adapters.scratch_folder import scratch_folder
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import MeshError


def save_out_files(client: Client, rows: list[dict[str, Any]], folder: Path) -> list[Path]:
    """Write each shard's files to a subfolder such as `shard-0000`, and return their paths.

    A file of the same name is replaced, and other files in the folder are left alone.

    Args:
        rows: All of the job's `JobOutput` records, whose positions number the subfolders.

    Raises:
        MeshError: "bad-folder" if an archive is damaged, or another code if it cannot be
            downloaded or written.
    """
    paths: list[Path] = []
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for number, row in enumerate(rows):
            if row.get("files_cid"):
                paths += save_archive(client, row["files_cid"], folder / f"shard-{number:04d}")
    except OSError as error:
        raise unwritable_error(Path(error.filename2 or error.filename or folder), error) from None
    return paths


def unreported_error(rows: list[dict[str, Any]]) -> MeshError | None:
    """Return the error for results whose files an earlier release may have discarded, or None."""
    programs = [row for row in rows if row["cid"] and row.get("kind") != "onnx"]
    shards = [str(row["shard"]) for row in programs if row.get("files_cid") is None]
    if not shards:
        return None
    named = some_names(shards)
    return MeshError(
        "out-files-lost",
        f"any files in out/ of {'shard' if len(shards) == 1 else 'shards'} {named} were discarded, "
        "because a node of release 0.2.0 or earlier ran, coordinated or stored them; run the "
        "job again",
    )


def save_archive(client: Client, cid: str, target: Path) -> list[Path]:
    """Unpack an archive beside `target`, and move its files there once all of them are whole."""
    with (
        scratch_folder(target.parent, ".meshd-") as unpacked,
        tempfile.TemporaryFile(dir=target.parent) as archive,
    ):
        archive.writelines(client.blob_chunks(cid))
        archive.seek(0)
        entries = unpack(archive, unpacked, BLOB_BYTES_MAX)
        for path in filter(_is_plain_file, (target / entry.path for entry in entries)):
            check_writable(path)
        for entry in entries:
            path = target / entry.path
            (path if entry.is_folder else path.parent).mkdir(parents=True, exist_ok=True)
            if entry.is_folder:
                continue
            if _is_plain_file(path):
                overwrite(unpacked / entry.path, path)
            else:
                (unpacked / entry.path).replace(path)
    return [target / entry.path for entry in entries if not entry.is_folder]


def _is_plain_file(path: Path) -> bool:
    return path.is_file() and not path.is_symlink()
