"""The `meshd blob` commands, for files that the daemon stores under their content hash (CID).

`blob get --from NODE` shows progress while the daemon fetches a blob from another node. An
interrupted fetch resumes from the bytes that are already in the store.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.cli.completion import complete_blob, complete_node
from meshd.cli.out_option import is_stdout
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    check_room,
    format_bytes,
    print_outcome,
    print_records,
    write_file,
)
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client
from meshd.client.upload import ASKED_FIRST_BYTES, prepare_blobs, upload
from meshd.host.adapters.disk_space import blob_too_large
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_status, working
from meshd.host.jobfiles.content import BlobSet, Content
from protocols import cid as cids
from protocols.errors import InputError, MeshError, NotFound
from protocols.manifest import MANIFEST_HEAD, FilePart, parts_in

Cid = Annotated[
    str,
    typer.Argument(
        metavar="CID",
        help="Content identifier of the blob (bafkrei...), as printed by `meshd blob put`.",
        autocompletion=complete_blob,
    ),
]


def put(
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="File to store, or - to read from stdin.")
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Store a file in the daemon and print its CID.

    The CID (content identifier) is a hash by which jobs and `meshd blob get` refer to the file. The
    file is kept for 10 minutes and for as long as a job needs it; after that it may be deleted to
    free space. A file over 1 GiB is stored in parts under one CID. Run the same command again to
    resume an interrupted upload.

    Example: meshd blob put image.npy
    """
    client = Client(home)
    blobs = BlobSet()
    with content_of(file) as content:
        is_large = content.size >= ASKED_FIRST_BYTES
        if is_large and content.size > (most := client.get("/v1/status")["blob_bytes_max"]):
            raise blob_too_large(most)
        # `get` would mistake a file that starts like a manifest for a list of parts, so such a
        # file is wrapped in a real manifest.
        is_manifest = bytes(content.between(0, len(MANIFEST_HEAD))) == MANIFEST_HEAD
        with working(f"hashing {file}"):
            cid = blobs.add_in_parts(content) if is_manifest else blobs.add(content)
        with TransferProgress(quiet=json) as progress:
            upload(client, blobs, progress.advance)
    stored: dict[str, Any] = {"cid": cid, "bytes": content.size}
    if json:
        print_json(stored)
    else:
        print_line(stored["cid"])
        size = format_bytes(stored["bytes"])
        print_status(f"{size} stored; to read it: meshd blob get {stored['cid']} -o FILE")


@contextmanager
def content_of(path: Path) -> Iterator[Content]:
    """Yield the contents of a file, or of stdin for "-". A pipe is copied to a temporary file.

    Raises:
        InputError: "unreadable-file" if the file cannot be read.
    """
    is_stdin = str(path) == "-"
    path = path.expanduser()
    if not is_stdin and path.is_file() and path.stat().st_size:
        yield Content.of(path)
        return
    with tempfile.NamedTemporaryFile(prefix="meshd-") as spool:
        try:
            with sys.stdin.buffer if is_stdin else path.open("rb") as source:
                shutil.copyfileobj(source, spool)
            spool.flush()
        except OSError as error:
            raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
        yield Content.of(Path(spool.name))


def get(
    cid: Cid,
    source: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="NODE",
            help="Name or id of a node from which the daemon first fetches the blob.",
            autocompletion=complete_node,
        ),
    ] = None,
    out: Annotated[
        str | None,
        typer.Option(
            "--out", "-o", help="File to write the blob to, or - for stdout. Default: stdout."
        ),
    ] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Download a blob and verify it against its CID.

    The blob is read from the daemon's store. With --from, the daemon first fetches it from that
    node, over any number of hops; on a terminal and without -o, the blob is then only left in the
    store. If this command or a daemon is interrupted, run the same command again to resume.

    Example: meshd blob get bafkrei... --from gateway -o image.npy
    """
    cids.check(cid, InputError)
    output = None if out is None or is_stdout(out, json=json, binary=True) else Path(out)
    screen = json or sys.stdout.isatty()
    if output is None and source is None and screen:
        raise InputError("usage", "a blob is binary data; write it to a file with -o FILE")
    with TransferProgress(quiet=json) as progress:
        download = BlobDownload(Client(home), source, progress)
        chunks = download.chunks(cid, output, read=output is not None or not screen)
        if output is not None:
            write_file(output, chunks)
        else:
            for chunk in chunks:
                print_bytes(chunk)
    if output is None and not screen:
        return
    facts = {"cid": cid, **download.facts, **({"file": str(output.expanduser())} if output else {})}
    text = f"{format_bytes(facts['bytes'])} in {facts.get('file', 'the daemon store')}"
    print_outcome(facts, text, json)


def _parts(client: Client, cid: str) -> list[FilePart]:
    """Return the parts that a large file's manifest lists, or [] if the blob is no manifest."""
    with closing(client.blob_chunks(cid)) as chunks:
        head = next(chunks, b"")
    return parts_in(head) if cids.cid_of(head) == cid else []


class BlobDownload:
    """A download of one blob, or of all parts of a large file in order, with progress reports.

    If `source` names a node, the daemon fetches each blob from that node before it is read.
    """

    def __init__(self, client: Client, source: str | None, progress: TransferProgress) -> None:
        self._client = client
        self._source = source
        self._progress = progress
        self._began = time.monotonic()
        self._done = self._resumed = self._total = 0

    @property
    def facts(self) -> dict[str, Any]:
        """Statistics for `--json`: the size and, for a fetch, its source, resumed bytes
        and time.
        """
        seconds = round(time.monotonic() - self._began, 3)
        fetched = {"from": self._source, "resumed_bytes": self._resumed, "seconds": seconds}
        return {"bytes": self._done, **(fetched if self._source else {})}

    def chunks(self, cid: str, target: Path | None, *, read: bool) -> Iterator[bytes]:
        """Yield the contents of a blob or multipart file in chunks.

        Args:
            cid: The blob, or the manifest of a multipart file.
            target: The file that the caller will write, or None. Its disk is checked for free space
                before a multipart file is downloaded.
            read: If false, only fetch the data into the daemon's store and yield nothing.
        """
        with self._fetched(cid):
            parts = _parts(self._client, cid)
            if not parts:
                yield from self._read(cid) if read else ()
                return
        self._done = 0
        self._total = sum(part.size for part in parts)
        if target is not None:
            check_room(target, self._total)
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
                    self._progress.advance(self._done, self._total)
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
        try:
            with closing(
                self._client.lines_of(f"/v1/blobs/{cid}/fetch", node=self._source)
            ) as rows:
                for row in rows:
                    self._done = done + row["come"]
                    self._resumed = max(self._resumed, resumed + row["resumed"])
                    if row["event"] != "progress":
                        break
                    if row["bytes"] is not None:
                        self._progress.advance(self._done, self._total or row["bytes"])
                if row["event"] != "stored":
                    raise _failure(cid, self._source, row["code"])
                yield
        except KeyboardInterrupt:
            print_status(
                f"interrupted; the daemon's store keeps {format_bytes(self._done)}, "
                "and the same command continues from there"
            )
            raise


def _failure(cid: str, source: str, code: str) -> MeshError:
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
    return MeshError(code, f"{cid} was not fetched; the same command continues the fetch")


def keep(
    cid: Cid,
    drop: Annotated[
        bool,
        typer.Option(
            "--drop", help="Unpin the blob, so that it can be deleted again when space is needed."
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Pin a blob so that the daemon never deletes it.

    The pin survives restarts, and lasts until you remove it with --drop.

    Example: meshd blob keep bafkrei...
    """
    cids.check(cid, InputError)
    client = Client(home)
    answer = client.post(f"/v1/blobs/{cid}/keep", kept=not drop)
    for part in _parts(client, cid) if answer["here"] else ():
        answer["here"] &= client.post(f"/v1/blobs/{part.cid}/keep", kept=not drop)["here"]
    if json:
        print_json(answer)
    elif drop:
        print_status("dropped: it may be deleted for space, unless a job needs it")
    elif answer["here"]:
        print_status("kept")
    else:
        print_status("the store does not have it yet; it is kept from when it does")


def ls(home: Home = None, json: Json = False) -> None:
    """List the blobs in the daemon's store, and what holds each of them.

    Example: meshd blob ls
    """
    rows = Client(home).get("/v1/blobs")
    columns: Columns = {
        "CID": "cid",
        "SIZE": lambda row: format_bytes(row["bytes"]),
        "KEPT": lambda row: "yes" if row["kept"] else "while space lasts",
        "HELD BY": lambda row: "; ".join(map(_owner_text, row.get("held_by", ()))),
    }
    print_records(rows, columns, "no blobs; put one with: meshd blob put FILE", json=json)


def _owner_text(owner: dict[str, Any]) -> str:
    """Describe the owners of one kind by their first two names, and their number if it is more."""
    names = owner["names"][:2]
    text = f"{owner['kind']} {', '.join(names)}".strip()
    return f"{text} ({owner['count']:,} holds)" if owner["count"] > max(1, len(names)) else text
