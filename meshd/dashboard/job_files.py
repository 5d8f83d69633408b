"""The dashboard's operations for submitting job files and downloading results.

Both run `meshd job` in a subprocess. Job files are therefore read exactly as on the command line,
and no model is loaded into the daemon's process.
"""

import subprocess
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Literal

import msgspec
import trio

from meshd.base.child_python import python_command
from meshd.client.connection import CHUNK_BYTES, Client
from meshd.daemon.api.routes import Operation
from meshd.daemon.api.schema import JsonObject, Request
from meshd.dashboard.relay import Relay
from protocols.errors import InputError


class UploadedJob(Request, frozen=True):
    """A request to submit a job whose files the browser has already uploaded as blobs."""

    job: str
    """The relative path of the job file, which must be a key of `files`."""
    files: dict[str, str]
    """The CID of each uploaded file, by relative path."""


class DownloadRequest(Request, frozen=True):
    """Query for the outputs of a job as one file."""

    partial: Literal["yes", "no"] = "no"
    """`yes` joins the outputs that exist, even if the job has not completed."""


def job_operations(client: Client) -> tuple[Operation, ...]:
    """Return the HTTP operations that submit job files and download results through `client`."""

    async def submit(request: UploadedJob) -> JsonObject:
        with tempfile.TemporaryDirectory(prefix="meshd-") as folder:
            await trio.to_thread.run_sync(_unpack, client, request, Path(folder))
            words = "submit", "--detach", "--json", "--", request.job
            async with _meshd_job(client, *words, folder=folder) as output:
                return dict(msgspec.json.decode(b"".join([chunk async for chunk in output])))

    def result(job: str, request: DownloadRequest) -> Relay:
        flags = ("--partial",) if request.partial == "yes" else ()
        return Relay(partial(_meshd_job, client, "result", *flags, "--", job))

    return (
        Operation("POST", "/job-files", "Submit a job file", submit),
        Operation("GET", "/results/{job}", "The outputs of a job as one file", result),
    )


def _unpack(client: Client, request: UploadedJob, folder: Path) -> None:
    """Copy the uploaded blobs into `folder` under their relative paths, which must stay
    inside it.
    """
    if request.job not in request.files:
        raise InputError("bad-request", f"{request.job!r} is not among the files")
    for name, cid in request.files.items():
        try:
            path = (folder / name).resolve()
            path.relative_to(folder.resolve())
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("xb") as file:
                file.writelines(client.blob_chunks(cid))
        except (OSError, ValueError) as error:
            raise InputError("bad-request", f"cannot unpack the file {name!r}: {error}") from None


@asynccontextmanager
async def _meshd_job(
    client: Client, command: str, *words: str, folder: str | None = None
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Run a `meshd job` subcommand against the client's daemon and stream its standard output.

    The block is entered once the command has written something or succeeded. Leaving the block
    kills the command if it is still running.

    Raises:
        InputError: "bad-job", with the command's error message, if the command fails. A failure
            after the first output is raised by the iterator.
    """
    home = () if client.remote else ("--home", str(client.home.absolute()))
    line = python_command("-m", "meshd.cli", "job", command, *home, *words)
    with tempfile.TemporaryFile() as errors:
        process = await trio.lowlevel.open_process(
            line, cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors
        )
        assert process.stdout is not None
        stdout = process.stdout

        async def read() -> bytes:
            chunk = await stdout.receive_some(CHUNK_BYTES)
            if not chunk and await process.wait():
                errors.seek(0)
                message = errors.read().decode(errors="replace").strip().removeprefix("meshd: ")
                raise InputError("bad-job", message or f"`meshd job {command}` was killed")
            return bytes(chunk)

        async def output(chunk: bytes) -> AsyncGenerator[bytes]:
            while chunk:
                yield chunk
                chunk = await read()

        try:
            async with aclosing(output(await read())) as chunks:
                yield chunks
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await stdout.aclose()
                await process.wait()
