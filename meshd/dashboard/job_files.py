"""The dashboard's operations for submitting job files and downloading results.

Both run `meshd job` in a subprocess. Job files are therefore read exactly as on the command line,
and no model is loaded into the daemon's process.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import msgspec
import trio

from meshd.api.http import Download
from meshd.api.routes import Operation
from meshd.api.schema import JsonObject, Request
from meshd.client.connection import Client
from protocols.errors import InputError


class UploadedJob(Request, frozen=True):
    """A request to submit a job whose files the browser has already uploaded as blobs."""

    job: str
    """The relative path of the job file, which must be a key of `files`."""
    files: dict[str, str]
    """The CID of each uploaded file, by relative path."""


def job_operations(client: Client) -> tuple[Operation, ...]:
    """Return the HTTP operations that submit job files and download results through `client`."""

    async def submit(request: UploadedJob) -> JsonObject:
        with tempfile.TemporaryDirectory(prefix="meshd-") as folder:
            await trio.to_thread.run_sync(_unpack, client, request, Path(folder))
            words = "submit", "--detach", "--json", "--", request.job
            return dict(msgspec.json.decode(await _meshd_job(client, *words, folder=folder)))

    async def result(job: str) -> Download:
        data = await _meshd_job(client, "result", "--", job)
        return Download(len(data), iter([data]))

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


async def _meshd_job(client: Client, command: str, *words: str, folder: str | None = None) -> bytes:
    """Run a `meshd job` subcommand against the client's daemon and return its standard output.

    Raises:
        InputError: "bad-job", with the command's error message, if the command fails.
    """
    home = () if client.remote else ("--home", str(client.home.absolute()))
    # -P keeps the working directory off sys.path, so no uploaded file can be imported.
    line = [sys.executable, "-P", "-m", "meshd.cli", "job", command, *home, *words]
    run = await trio.run_process(
        line, cwd=folder, capture_stdout=True, capture_stderr=True, check=False
    )
    if run.returncode:
        raise InputError(
            "bad-job", run.stderr.decode(errors="replace").strip().removeprefix("meshd: ")
        )
    return run.stdout
