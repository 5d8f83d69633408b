"""The `meshd blob` commands: files in the daemon's store, each named by the hash of its bytes.

`blob get --from NODE` shows progress while the daemon fetches a blob from another node. A fetch
that is interrupted continues from the bytes that the store has.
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

from meshd.adapters.disk_space import blob_too_large
from meshd.adapters.terminal import print_bytes, print_json, print_line, print_status, working
from meshd.cli.completion import complete_blob, complete_node
from meshd.cli.output import Home, Json, check_room, format_bytes, print_table, write_file
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client
from meshd.client.upload import ASKED_FIRST_BYTES, prepare_blobs, upload
from meshd.jobfiles.content import BlobSet, Content
from protocols import cid as cids
from protocols.errors import InputError, MeshError, NotFound
from protocols.manifest import MANIFEST_HEAD, FilePart, parts_in

Cid = Annotated[
    str,
    typer.Argument(metavar="CID", help="A blob's name: bafkrei...", autocompletion=complete_blob),
]


def put(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file; - for stdin.")],
    home: Home = None,
    json: Json = False,
) -> None:
    """Put a file into the daemon's store, and print the CID that jobs and `get` name it by.

    The store keeps it for 10 minutes and while a job needs it; then it may be deleted for space.
    A file over 1 GiB is stored as parts under one CID; the same command continues a broken upload.

    Example: meshd blob put image.npy
    """
    client = Client(home)
    blobs = BlobSet()
    with _content(file) as content:
        is_large = content.size >= ASKED_FIRST_BYTES
        if is_large and content.size > (most := client.get("/v1/status")["blob_bytes_max"]):
            raise blob_too_large(most)
        # `get` would take such a file for the parts that it lists, unless it is a part itself.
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
def _content(path: Path) -> Iterator[Content]:
    """A pipe goes through a temporary file. Raises InputError "unreadable-file"."""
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
            help="Fetch it from this node into the store.",
            autocompletion=complete_node,
        ),
    ] = None,
    output: Annotated[
        Path | None, typer.Option("-o", "--output", help="The file to write [stdout].")
    ] = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Read a blob from the daemon's store, and check it against its CID.

    With --from the daemon fetches it first, over any number of hops; without -o it then stays in
    the store. If this command or a daemon is interrupted, the same command continues the fetch.

    Example: meshd blob get bafkrei... --from gateway -o image.npy
    """
    cids.check(cid, InputError)
    screen = json or sys.stdout.isatty()
    if output is None and source is None and screen:
        raise InputError("usage", "a blob is binary data: name a file for it with -o FILE")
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
    if json:
        print_json(facts)
    else:
        print_status(f"{format_bytes(facts['bytes'])} in {facts.get('file', 'the daemon store')}")


def _parts(client: Client, cid: str) -> list[FilePart]:
    """Those of a large file; none of a plain blob."""
    with closing(client.blob_chunks(cid)) as chunks:
        head = next(chunks, b"")
    return parts_in(head) if cids.cid_of(head) == cid else []


class BlobDownload:
    """A blob, or the parts of a large file in turn; with a source the daemon fetches each first."""

    def __init__(self, client: Client, source: str | None, progress: TransferProgress) -> None:
        self._client = client
        self._source = source
        self._progress = progress
        self._began = time.monotonic()
        self._done = self._resumed = self._total = 0

    @property
    def facts(self) -> dict[str, Any]:
        seconds = round(time.monotonic() - self._began, 3)
        fetched = {"from": self._source, "resumed_bytes": self._resumed, "seconds": seconds}
        return {"bytes": self._done, **(fetched if self._source else {})}

    def chunks(self, cid: str, target: Path | None, *, read: bool) -> Iterator[bytes]:
        """Without `read` it yields nothing, and the file stays in the store."""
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
        """Have the daemon fetch a blob, and keep it at least until this context ends."""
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
    match code:
        case "blob-missing":
            return NotFound(code, f"{source} does not have {cid}")
        case "hash-mismatch" | "size-changed" | "piece-length":
            message = f"the bytes that {source} sends are not {cid}; none of them were kept"
            return MeshError(code, message)
        case "store-full" | "blob-too-large":
            message = f"{cid} does not fit into the daemon's store: see --blobs-max-mb of meshd up"
            return MeshError(code, message)
        case "":
            message = "the daemon ended; start it, and the same command continues the fetch"
            return MeshError("daemon-gone", message)
    return MeshError(code, f"{cid} was not fetched; the same command continues the fetch")


def keep(
    cid: Cid,
    drop: Annotated[bool, typer.Option("--drop", help="Allow it to be deleted again.")] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Keep a blob in the daemon's store, also after a restart, until it is dropped.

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
    """List the blobs in the daemon's store.

    Example: meshd blob ls
    """
    rows = Client(home).get("/v1/blobs")
    if json:
        print_json(rows)
        return
    print_table(
        ("CID", "SIZE", "KEPT"),
        [
            (row["cid"], format_bytes(row["bytes"]), "yes" if row["kept"] else "while space lasts")
            for row in rows
        ],
        "no blobs; put one with: meshd blob put FILE",
    )
