"""Starts standing jobs, and follows and saves their results."""

import hashlib
import logging
import re
from collections.abc import Callable, Generator
from fnmatch import fnmatchcase
from itertools import chain, count
from pathlib import Path
from typing import Any
from urllib.parse import quote

from meshd.base.intake.documents import ParsedDocument
from meshd.client.connection import Client
from meshd.client.out_files import save_archive
from meshd.host.adapters.atomic_file import fsync_path, replacing_file, unwritable_error
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.published import FoundFiles, HeldFile
from meshd.host.jobfiles.read import check_job
from protocols.cid import cid_of
from protocols.errors import InputError, MeshError

DOWNLOAD_RETRIES = 3
"""Number of times that a follower asks again for a result that was damaged or had expired."""

ABSENCES = {
    "holder-gone": "it has left or has been declared dead, so its results wait for its return",
    "certificate-revoked": "its certificate was revoked, so its results cannot be collected",
}
"""The explanation of each code that a node cannot report itself."""

_REPAIRED = ("blob-damaged", "blob-missing")
"""The codes of a failed download after which the daemon repairs the result or gives it up."""

_log = logging.getLogger("meshd")


def standing_path(name: str, more: str = "") -> str:
    """Return the API path of a standing job, with `more` appended."""
    return f"/v1/standing/{quote(name, safe='') or '-'}{more}"


def build_standing(
    keys: dict[str, Any], name: str, folder: Path, warn: Callable[[str], None]
) -> BuiltJob:
    """Build a standing job's program from the keys of a job file that names no input.

    The keys are checked as those of a job with one published file, because a model needs an input.
    """
    if keys.get("partial"):
        raise InputError("bad-job", "a standing job takes each file by itself: remove 'partial'")
    parsed = check_job(
        ParsedDocument(keys | {"published": "*"}), folder.absolute(), "the job", name
    )
    for warning in parsed.warnings:
        warn(warning)
    job = build(parsed, find=lambda *_: FoundFiles([HeldFile("", cid_of(b""), 0, "any")]))
    job.spec["shards"] = [{"command": shard["command"]} for shard in job.spec["shards"]]
    return job


def follow_results(
    client: Client,
    name: str,
    after: int | None = None,
    folder: Path | None = None,
    *,
    with_data: bool = False,
    warn: Callable[[str], None] = _log.warning,
) -> Generator[dict[str, Any]]:
    """Yield the `StandingResult` records of a job as they arrive, until it has stopped everywhere.

    With a folder, each result is saved there and then released on the daemon, and its record gets
    the key "path". A follower that is interrupted therefore resumes with the first unsaved result.

    Args:
        after: The number of the last result to skip. By default, the last that was released.
        with_data: Whether each record gets the key "data", with its output or None.
        warn: Called with a message when results have been deleted before they were read, and once
            for each absence of a node.

    Raises:
        InputError: "usage" if both `after` and `folder` are given.
    """
    if folder is not None and after is not None:
        raise InputError("usage", "results cannot be skipped while they are moved to a folder")
    pages = _ResultPages(client, name, warn)
    failures = 0
    while True:
        page = pages.fetch(after)
        for row in page["results"]:
            try:
                _download(client, name, row, folder, with_data)
            except MeshError as error:
                failures += 1
                if error.code not in _REPAIRED or failures > DOWNLOAD_RETRIES:
                    raise
                after = row["number"] - 1
                break  # The next page has the result repaired, or the error that replaces it.
            failures = 0
            after = row["number"]
            yield row
        else:
            after = page.get("through", after)
            if page["ended"]:
                return


class _ResultPages:
    """Long polls a standing job's results, and warns of deleted results and of absent nodes."""

    def __init__(self, client: Client, name: str, warn: Callable[[str], None]) -> None:
        self._client = client
        self._name = name
        self._warn = warn
        self._query = {"wait_s": "0"}  # The first page names absent nodes at once.
        self._absences: set[tuple[str, str]] = set()
        """The id and the code of each absent node in the previous page."""

    def fetch(self, after: int | None) -> dict[str, Any]:
        """Return the `StandingResults` record that follows a cursor."""
        poll_s = self._client.machine.long_poll_s
        query = {**self._query, "after": None if after is None else str(after)}
        page = self._client.patient(poll_s).get(standing_path(self._name, "/results"), query)
        self._query["wait_s"] = str(poll_s)
        if deleted := page.get("deleted"):
            self._warn(f"the daemon has already deleted {deleted:,} of the results of {self._name}")
        self._query["absent"] = str(len(page["absent"]))
        self._warn_of_new_absences(page["absent"])
        return dict(page)

    def _warn_of_new_absences(self, absent: list[dict[str, str]]) -> None:
        for node in absent:
            code = node["code"]
            if (node["node"], code) not in self._absences:
                why = ABSENCES.get(code, "it cannot report")
                self._warn(f"{node['node_name']}: {why} [{code}]")
        self._absences = {(node["node"], node["code"]) for node in absent}


def _download(
    client: Client, name: str, row: dict[str, Any], folder: Path | None, with_data: bool
) -> None:
    """Move a result to a folder and add its "path" to its record, or else add its "data"."""
    if folder is not None:
        row["path"] = str(_save(client, row, folder))
        client.post(standing_path(name, "/release"), through=row["number"])
    elif with_data:
        row["data"] = None if row["bytes"] is None else client.blob(row["cid"])


def _save(client: Client, row: dict[str, Any], folder: Path) -> Path:
    """Write a result to disk as `NUMBER-NODE-FILE.out`, or a failure as `.error`; return the path.

    The program's other files go to a folder that ends in `.files`.
    """
    stem = _stem(row, _harmless(row["node_name"][:64]))
    try:
        folder.mkdir(parents=True, exist_ok=True)
        numbered = (f"{stem}~{number}" for number in count(2))
        stems = chain(_earlier_stems(row, folder), [stem], numbered)
        stem = next(each for each in stems if _is_free(client, row, folder, each))
        return _write(client, row, folder, stem)
    except OSError as error:
        raise unwritable_error(_result_path(row, folder, stem), error) from None


def _stem(row: dict[str, Any], node: str) -> str:
    return f"{row['number']:06d}-{node}-{_harmless(row['file'][-128:])}"


def _harmless(name: str) -> str:
    """Replace the characters that are unsafe in a path, since names come from other nodes."""
    return re.sub(r"[^\w.-]", "_", name, flags=re.ASCII)


def _earlier_stems(row: dict[str, Any], folder: Path) -> list[str]:
    """Return the stems that an interrupted follower may have used with another name for the node.

    A daemon that has restarted calls a node by its id until it hears of that node again.
    """
    if row["node_name"] == row["node"]:
        pattern = _stem(row, "*")
        stems = {path.stem for path in folder.glob(f"{pattern}.*")}
        return sorted(stem for stem in stems if fnmatchcase(stem, pattern))
    stem = _stem(row, _harmless(row["node"][:64]))
    return [stem] if _digests(folder, stem) else []


def _is_free(client: Client, row: dict[str, Any], folder: Path, stem: str) -> bool:
    """Return whether a result can be saved under `stem` without replacing another result.

    Numbers repeat between jobs, and after a daemon is restored from a backup. What an interrupted
    follower has left of this same result does not count, so that it is not saved twice.
    """
    if not (saved := _digests(folder, stem)):
        return True
    with scratch_folder(folder, ".meshd-") as scratch:
        _write(client, row, scratch, stem)
        return saved.items() <= _digests(scratch, stem).items()


def _digests(folder: Path, stem: str) -> dict[Path, bytes]:
    """Return the hash of each file of the result that is saved under `stem`, by relative path."""
    paths = [folder / f"{stem}.out", folder / f"{stem}.error"]
    digests = {}
    for path in filter(Path.is_file, chain(paths, (folder / f"{stem}.files").rglob("*"))):
        with path.open("rb") as file:
            digests[path.relative_to(folder)] = hashlib.file_digest(file, "sha256").digest()
    return digests


def _write(client: Client, row: dict[str, Any], folder: Path, stem: str) -> Path:
    """Download a result and its other files, flush them to disk, and return the result's path."""
    path = _result_path(row, folder, stem)
    failure = f"{row['code']}: {row['message']}\n".encode()
    others = []
    if row["files_cid"]:
        others = save_archive(client, row["files_cid"], folder / f"{stem}.files")
    with replacing_file(path) as file:
        file.writelines(client.blob_chunks(row["cid"]) if row["cid"] else [failure])
    for written in (*others, *{each.parent for each in others}, path, folder):
        fsync_path(written)
    return path


def _result_path(row: dict[str, Any], folder: Path, stem: str) -> Path:
    return folder / f"{stem}.{'out' if row['cid'] else 'error'}"
