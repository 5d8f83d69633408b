"""Sends blobs to a daemon: refused at once without room, and without those that it has."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from meshd.client.connection import Client
from meshd.jobfiles.build import BuiltJob
from meshd.jobfiles.content import READ_BYTES, BlobSet, Content
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.types import Cid

ASKED_FIRST_BYTES = 16 << 20
"""From this size on, the daemon is asked before anything is sent."""

INLINE_BYTES_MAX = 1 << 20

Progress = Callable[[int, int], None]
"""Gets the bytes sent, and those to send in all."""


def submit_job(
    client: Client, job: BuiltJob, id: str | None, progress: Progress | None = None
) -> dict[str, Any]:
    body = send_files(client, job, id, progress)
    try:
        return dict(client.post("/v1/jobs", **body))
    except InputError as error:
        if error.code != "bad-request":
            raise
    for data in body.pop("blobs"):  # a daemon of release 0.1.0
        client.put_blob(data)
    return dict(client.post("/v1/jobs", **body))


def send_files(
    client: Client, job: BuiltJob, id: str | None, progress: Progress | None = None
) -> dict[str, Any]:
    """Upload the large files of a job; returns its request, which has the small ones."""
    if job.blobs.size >= ASKED_FIRST_BYTES:
        _post_if_known(client, "/v1/jobs/check", spec=job.spec, id=id)
    large = BlobSet()
    small = []
    room = INLINE_BYTES_MAX
    for cid, content in job.blobs.blobs.items():
        if content.size <= min(room, PUSHED_BYTES_MAX):
            small.append(bytes(content))
            room -= content.size
        else:
            large.blobs[cid] = content
    upload(client, large, progress)
    return {"spec": job.spec, "id": id, "blobs": small}


def upload(client: Client, blobs: BlobSet, progress: Progress | None = None) -> None:
    sizes = {cid: content.size for cid, content in blobs.blobs.items()}
    is_large = blobs.size >= ASKED_FIRST_BYTES
    missing = prepare_blobs(client, sizes) if is_large else list(sizes)
    sent = 0
    total = sum(sizes[cid] for cid in missing)

    def counted(content: Content) -> Iterator[bytes]:
        nonlocal sent
        for chunk in content.chunks():
            yield chunk
            sent += len(chunk)
            if progress is not None:
                progress(sent, total)

    for cid in missing:
        chunks = counted(blobs.blobs[cid])
        if client.put_blob(chunks if sizes[cid] > READ_BYTES else b"".join(chunks)) != cid:
            raise InputError("unreadable-file", "a file changed while it was sent; try again")
    if is_large:
        prepare_blobs(client, sizes)  # the first may have been idle for too long by now


def prepare_blobs(client: Client, sizes: Mapping[Cid, int]) -> list[Cid]:
    """Those that the daemon lacks. Raises MeshError if it has no room for them."""
    answer = _post_if_known(client, "/v1/blobs/prepare", blobs=sizes)
    return list(sizes if answer is None else answer["missing"])


def _post_if_known(client: Client, path: str, **body: Any) -> Any:
    """None from a daemon of release 0.1.0, which takes the path's end for a name."""
    try:
        return client.post(path, **body)
    except MeshError as error:
        if error.code != "bad-method":
            raise
        return None
