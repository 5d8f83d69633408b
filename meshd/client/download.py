"""Streams results, blobs and multipart files from a daemon, and verifies them on the way."""

import logging
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any

from meshd.client.connection import Client
from meshd.client.text_arguments import checks_text
from meshd.client.upload import prepare_blobs
from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.adapters.output_file import file_path, write_file
from protocols.cid import check, cid_of
from protocols.errors import InputError, MeshError, NotFound
from protocols.manifest import MANIFEST_BYTES_MAX, FilePart, parts_in

_log = logging.getLogger("meshd")


@checks_text
class DownloadCalls:
    """The part of `Mesh` that saves data to files without holding it in memory."""

    _client: Client

    def save_result(self, id: str, folder: Path | str, *, partial: bool = False) -> list[Path]:
        """Stream each output of a job to a file, and return the paths in shard order.

        A file appears only once it is complete and verified, and replaces one of the same name.

        Args:
            id: The job's id, or a prefix of it.
            folder: The destination, with names such as `shard-0000.out`, or `.npz` for a model.
            partial: Whether to accept a job that has not delivered all of its results.

        Raises:
            MeshError: "hash-mismatch", "unwritable-file", or an error of `Mesh.result`.
        """
        outputs = self._client.outputs(id, partial=partial)
        rows = [row | {"number": number} for number, row in enumerate(outputs) if row["cid"]]
        return save_outputs(self._client, rows, Path(folder).expanduser())

    def save_blob(self, cid: str, out: Path | str, *, node: str | None = None) -> int:
        """Stream a blob or a published file to disk, as `meshd blob get` does; return its size.

        Args:
            cid: The content identifier, such as the "cid" of a record from `files`.
            out: The file to write, which appears only once it is complete and verified.
            node: Name or id of a node from which the daemon first fetches the blob. While that node
                is out of reach, the call waits and logs a warning with the cause.

        Raises:
            MeshError: "blob-missing", "hash-mismatch", "store-full" or "unwritable-file".
        """
        check(cid, InputError)
        return write_file(file_path(out), BlobDownload(self._client, node).chunks(cid))


def save_outputs(client: Client, rows: list[dict[str, Any]], folder: Path) -> list[Path]:
    """Write each `JobOutput` to a file that is named after its "number", and return the paths."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise unwritable_error(folder, error) from None
    paths = []
    for row in rows:
        ending = "npz" if is_arrays(client, row) else "out"
        paths.append(folder / f"shard-{row['number']:04d}.{ending}")
        write_file(paths[-1], client.output_chunks(row))
    return paths


def is_arrays(client: Client, row: dict[str, Any]) -> bool:
    """Return whether a shard's output is the arrays of an ONNX model."""
    if row.get("kind") is not None:
        return bool(row["kind"] == "onnx")
    with closing(client.blob_chunks(row["cid"])) as chunks:
        head = next(chunks, b"")
    return head.startswith(b"PK\x03\x04") and b"\x93NUMPY" in head


class BlobDownload:
    """A download of one blob, or of all parts of a large file in order, with progress reports.

    If `source` names a node, the daemon fetches each blob from that node before it is read. `warn`
    is told whenever a fetch begins to wait for another reason. `progress` receives the bytes that
    are done, their total, and those that need not travel.
    """

    def __init__(
        self,
        client: Client,
        source: str | None,
        progress: Callable[[int, int, int], None] = lambda *_: None,
        warn: Callable[[str], None] = _log.warning,
    ) -> None:
        self._warn = warn
        self._client = client
        self._source = source
        self._progress = progress
        self._began = self._client.machine.monotonic()
        self._done = self._resumed = self._saved = self._total = 0

    @property
    def facts(self) -> dict[str, Any]:
        """Statistics for `--json`: the size and, for a fetch, its source, time and savings."""
        seconds = round(self._client.machine.monotonic() - self._began, 3)
        fetched = {"from": self._source, "resumed_bytes": self._resumed, "seconds": seconds}
        fetched["saved_bytes"] = self._saved
        return {"bytes": self._done, **(fetched if self._source else {})}

    def chunks(
        self, cid: str, check_size: Callable[[int], None] | None = None, *, read: bool = True
    ) -> Iterator[bytes]:
        """Yield the contents of a blob or multipart file in chunks.

        Args:
            cid: The blob, or the manifest of a multipart file.
            check_size: Called with the size of a multipart file before it is downloaded.
            read: If false, only fetch the data into the daemon's store and yield nothing.
        """
        with self._fetched(cid):
            # Reading a blob's head makes the daemon verify all of it. A fetch has given its size.
            parts = [] if self._done > MANIFEST_BYTES_MAX else parts_of(self._client, cid)
            if not parts:
                yield from self._read(cid) if read else ()
                return
        self._done = 0
        self._total = sum(part.size for part in parts)
        if check_size is not None:
            check_size(self._total)
        missing = prepare_blobs(self._client, dict(parts)) if self._source else []
        if self._source:
            self._done = self._resumed = sum(part.size for part in parts if part.cid not in missing)
        for part in parts:
            with self._fetched(part.cid) if part.cid in missing else nullcontext():
                yield from self._read(part.cid) if read else ()

    def _read(self, cid: str) -> Iterator[bytes]:
        for chunk in self._client.blob_chunks(cid):
            if self._source is None:
                self._done += len(chunk)
                if self._total:
                    self._progress(self._done, self._total, 0)
            yield chunk

    @contextmanager
    def _fetched(self, cid: str) -> Iterator[None]:
        """Make the daemon fetch a blob from the source and keep it until the context exits."""
        if self._source is None:
            yield
            return
        row: dict[str, Any] = {"event": "", "code": "", "come": 0}
        done = self._done
        resumed = self._resumed
        saved = self._saved
        obstacle = ""
        with closing(self._client.lines_of(f"/v1/blobs/{cid}/fetch", node=self._source)) as rows:
            for row in rows:
                self._done = done + row["come"]
                self._resumed = max(self._resumed, resumed + row["resumed"])
                self._saved = saved + row.get("saved_bytes", 0)
                if row["event"] != "progress":
                    break
                if row.get("obstacle", "") != obstacle:
                    obstacle = row["obstacle"]
                    if obstacle:
                        self._warn(f"{obstacle}; the fetch waits for it")
                if row["bytes"] is not None:
                    self._progress(self._done, self._total or row["bytes"], self._saved)
            if row["event"] != "stored":
                raise _failure(cid, self._source, row["code"], row.get("obstacle", ""))
            yield


def parts_of(client: Client, cid: str) -> list[FilePart]:
    """Return the parts that a large file's manifest lists, or [] if the blob is no manifest."""
    with closing(client.blob_chunks(cid)) as chunks:
        head = next(chunks, b"")
    return parts_in(head) if cid_of(head) == cid else []


def _failure(cid: str, source: str, code: str, obstacle: str) -> MeshError:
    """Return the error to report for a fetch that ended with `code` ("" if the daemon died)."""
    match code:
        case "blob-missing":
            return NotFound(code, f"{source} does not have {cid}")
        case "hash-mismatch" | "size-changed" | "piece-length":
            message = f"the data from {source} does not match {cid} and was discarded"
            return MeshError(code, message)
        case "store-full" | "blob-too-large":
            message = f"{cid} does not fit into the daemon's store: see --blobs-max-mb of meshd up"
            return MeshError(code, message)
        case "":
            message = "the daemon stopped; start it, and the same command continues the fetch"
            return MeshError("daemon-gone", message)
    silence = f"{source} has sent nothing for too long" if code == "fetch-timeout" else ""
    cause = f" ({obstacle or silence})" if obstacle or silence else ""
    return MeshError(code, f"{cid} was not fetched{cause}; the same command continues the fetch")
