"""The `meshd blob` commands, for files that the daemon stores under their content hash (CID).

`blob get --from NODE` shows progress while the daemon fetches a blob from another node. An
interrupted fetch resumes from the bytes that are already in the store.
"""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.cli.out_option import is_stdout
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    check_room,
    format_bytes,
    print_chunks,
    print_outcome,
    print_records,
)
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import Client
from meshd.client.download import BlobDownload, parts_of
from meshd.client.options.completion import complete_blob, complete_node
from meshd.client.upload import ASKED_FIRST_BYTES, upload, upload_unhashed
from meshd.host.adapters.allocator import reuse_freed_memory
from meshd.host.adapters.disk_space import blob_too_large
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.scratch_folder import removed_on_signal
from meshd.host.adapters.terminal import (
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from meshd.host.jobfiles.content import READ_BYTES, BlobSet, Content
from protocols import cid as cids
from protocols.bounds import FILE_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.manifest import MANIFEST_BYTES_MAX, MANIFEST_HEAD

Cid = Annotated[
    str,
    Argument(
        metavar="CID",
        help="Content identifier of the blob (bafkrei...), as printed by `meshd blob put`.",
        autocompletion=complete_blob,
    ),
]


def put(
    file: Annotated[Path, Argument(metavar="FILE", help="File to store, or - to read from stdin.")],
    home: Home = None,
    json: Json = False,
) -> None:
    """Store a file in the daemon and print its CID.

    The CID (content identifier) is a hash by which jobs and `meshd blob get` refer to the file. The
    file stays until you release it with `meshd blob keep --drop`. A file over 1 GiB is stored in
    parts under one CID. Run the same command again to resume an interrupted upload.

    Example: meshd blob put image.npy
    """
    client = Client(home)
    reuse_freed_memory()
    with content_of(file) as content:
        is_large = content.size >= ASKED_FIRST_BYTES
        if is_large and content.size > (most := client.get("/v1/status")["blob_bytes_max"]):
            raise blob_too_large(most)
        # `get` would mistake a file that starts like a manifest for a list of parts, so such a
        # file is wrapped in a real manifest.
        is_manifest = bytes(content.between(0, len(MANIFEST_HEAD))) == MANIFEST_HEAD
        with TransferProgress(quiet=json) as progress:
            cid = None if is_manifest else upload_unhashed(client, content, progress.advance)
        if cid is None:
            blobs = BlobSet()
            with working(f"hashing {file}"):
                cid = blobs.add_in_parts(content) if is_manifest else blobs.add(content)
            with TransferProgress(quiet=json) as progress:
                upload(client, blobs, progress.advance)
    if not _pin(client, cid)["here"]:
        raise MeshError("blob-missing", f"the daemon lost {file} before it was pinned; try again")
    stored: dict[str, Any] = {"cid": cid, "bytes": content.size}
    if json:
        print_json(stored)
    else:
        print_line(stored["cid"])
        size = format_bytes(stored["bytes"])
        print_status(f"{size} stored; to read it: meshd blob get {stored['cid']} -o FILE")


@contextmanager
def content_of(path: Path, bytes_max: int = FILE_BYTES_MAX) -> Iterator[Content]:
    """Yield the contents of a file, or of stdin for "-". A pipe is copied to a temporary file.

    Raises:
        InputError: "unreadable-file" if the file cannot be read, or "blob-too-large" as soon as a
            pipe has delivered more than `bytes_max`.
    """
    is_stdin = str(path) == "-"
    path = path.expanduser()
    if not is_stdin and path.is_file() and path.stat().st_size:
        yield Content.of(path)
        return
    with tempfile.NamedTemporaryFile(prefix="meshd-") as spool, removed_on_signal(Path(spool.name)):
        try:
            with sys.stdin.buffer if is_stdin else path.open("rb") as source:
                while chunk := source.read(READ_BYTES):
                    if spool.tell() + len(chunk) > bytes_max:
                        name = "standard input" if is_stdin else path
                        message = f"{name} exceeds the limit of {bytes_max:,} bytes; split it"
                        raise InputError("blob-too-large", message)
                    spool.write(chunk)
            spool.flush()
        except OSError as error:
            raise InputError("unreadable-file", f"cannot read {path}: {error.strerror}") from None
        yield Content.of(Path(spool.name))


def get(
    cid: Cid,
    source: Annotated[
        str | None,
        Option(
            "--from",
            metavar="NODE",
            help="Name or id of a node from which the daemon first fetches the blob.",
            autocompletion=complete_node,
        ),
    ] = None,
    out: Annotated[
        str | None,
        Option("--out", "-o", help="File to write the blob to, or - for stdout. Default: stdout."),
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
        download = BlobDownload(Client(home), source, progress.advance, print_warning)
        try:
            if output is not None:
                write_file(output, download.chunks(cid, partial(check_room, output)))
            else:
                print_chunks(download.chunks(cid, read=not screen))
        except KeyboardInterrupt:
            if source is not None:
                _note_interruption(download.facts["bytes"])
            raise
    if output is None and not screen:
        return
    facts = {"cid": cid, **download.facts, **({"file": str(output.expanduser())} if output else {})}
    text = f"{format_bytes(facts['bytes'])} in {facts.get('file', 'the daemon store')}"
    if saved := facts.get("saved_bytes"):
        text += f"; {format_bytes(saved)} of it did not have to travel"
    print_outcome(facts, text, json)


def _note_interruption(kept_bytes: int) -> None:
    print_status(
        f"interrupted; the daemon's store keeps {format_bytes(kept_bytes)}, "
        "and the same command continues from there"
    )


def keep(
    cid: Cid,
    drop: Annotated[
        bool,
        Option("--drop", help="Release the blob, so that it is deleted when its space is needed."),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Pin a blob so that the daemon never deletes it, or release it with --drop.

    The pin survives restarts. `meshd blob put` pins its file too.

    Example: meshd blob keep bafkrei...
    """
    cids.check(cid, InputError)
    client = Client(home)
    answer = _unpin(client, cid) if drop else _pin(client, cid)
    if json:
        print_json(answer)
    elif drop:
        print_status("dropped: it may be deleted for space, unless a job needs it")
    elif answer["here"]:
        print_status("kept")
    else:
        print_status("the store does not have it yet; it is kept from when it does")


def _pin(client: Client, cid: str) -> dict[str, Any]:
    """Pin a blob and its parts, and return the daemon's answer, in which "here" covers them all."""
    answer: dict[str, Any] = client.post(f"/v1/blobs/{cid}/keep", kept=True)
    for part in parts_of(client, cid) if answer["here"] else ():
        answer["here"] &= client.post(f"/v1/blobs/{part.cid}/keep", kept=True)["here"]
    return answer


def _unpin(client: Client, cid: str) -> dict[str, Any]:
    """Unpin a blob, and those of its parts that no other pinned file has."""
    answer: dict[str, Any] = client.post(f"/v1/blobs/{cid}/keep", kept=False)
    parts = {part.cid for part in parts_of(client, cid)} if answer["here"] else set()
    for row in client.get("/v1/blobs") if parts else ():
        is_kept = any(owner["kind"] == "kept" for owner in row["held_by"])
        if is_kept and row["bytes"] <= MANIFEST_BYTES_MAX:
            parts -= {part.cid for part in parts_of(client, row["cid"])}
    for part_cid in sorted(parts):
        answer["here"] &= client.post(f"/v1/blobs/{part_cid}/keep", kept=False)["here"]
    return answer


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
