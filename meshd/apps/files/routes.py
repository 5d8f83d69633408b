"""API handlers that publish, list and remove files, and that watch folders for new ones."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

import trio

from meshd.apps.files.publisher import NO_ROOM, check_name, publish
from meshd.apps.files.schema import (
    FileHolder,
    FileInfo,
    FileList,
    FolderRequest,
    JobFiles,
    ListFilesRequest,
    PatternRequest,
    PublishRequest,
    WatchedFolder,
    WatchFolderRequest,
)
from meshd.base.names import some_names
from meshd.core import FileRemoved, FilesWanted
from meshd.core.health import ProblemOccurred
from meshd.daemon.api.routes import Operation
from meshd.daemon.applications.loader import Application
from meshd.daemon.handlers.job_outputs import job_outputs, refresh_lists, survey_jobs
from meshd.network.files.names import matches
from meshd.network.files.pattern_check import jobs_of
from meshd.node.output_survey import NodeFiles, known_files
from meshd.node.requests.job_inspection import REFRESH_S
from meshd.node.requests.job_lookup import find_results
from meshd.orbits.sky.timescale import format_time
from protocols.errors import MeshError, NotFound
from protocols.files import PublishedFile
from protocols.types import SECOND, Instant, JobId, NodeId

if TYPE_CHECKING:
    from meshd.apps.files.watcher import FolderWatches

WATCHES_FILE = "watches.json"
"""Name of the file in the daemon's home that stores the watched folders."""

NAMED_MAX = 3
"""Maximum number of nodes that one warning names."""


class FilesApi(Application):
    """The handlers for `/v1/files` and `/v1/watches`.

    Watches are available only on the control socket, because they read files with the rights of the
    daemon's user.
    """

    async def start(self) -> None:
        self._applications.nursery.start_soon(self._follow)
        if (self._context.home / WATCHES_FILE).exists():
            _ = self._watches

    async def _follow(self) -> None:
        """Keep the lists of other nodes' files up to date, unless this node is a satellite.

        A satellite spends its uplink on them only at its start and when a user asks for them.
        """
        context = self._context
        cluster = context.node.cluster
        with suppress(MeshError):  # The node handles its first contact plan before this event.
            await context.driver.submit(FilesWanted(follow=False))
        if not cluster.geometry.is_satellite(cluster.geometry.site_of(context.site)):
            context.driver.post(FilesWanted())

    @cached_property
    def _watches(self) -> FolderWatches:
        from meshd.apps.files.watcher import FolderWatches

        path = self._context.home / WATCHES_FILE
        watches = FolderWatches(self._context, path, self._applications.nursery)
        watches.restore()
        return watches

    async def put(self, chunks: AsyncIterator[bytes], request: PublishRequest) -> FileInfo:
        """Publish the request body under a name, and return once it is on disk.

        Raises:
            MeshError: "bad-file-name", "blob-too-large", "files-full", "standing-full",
                "store-full" or "disk-full".
        """
        try:
            return self._own_info(await publish(self._context, request.name, chunks))
        except MeshError as error:
            if error.code in (*NO_ROOM, "blob-too-large", "store-failed"):
                # The client may be a program on board, whose errors nobody reads.
                detail = f"{request.name} [{error.code}]"
                self._context.driver.post(ProblemOccurred("file-refused", detail))
            raise

    async def remove(self, request: PatternRequest) -> list[FileInfo]:
        """Remove the file of this name, or else all that match it as a pattern, and list them.

        Raises:
            MeshError: "bad-file-name", or "no-such-files" if nothing matches on this node.
        """
        context = self._context
        pattern = _pattern(request.pattern)
        own = context.node.files
        named = own.get(pattern)
        files = [named] if named else [file for file in own.view() if matches(pattern, file.name)]
        if not files:
            message = f"no file of this node matches {pattern!r}; remove a file on its own node"
            raise NotFound("no-such-files", message)
        for file in files[:-1]:
            context.driver.post(FileRemoved(file.name))
        await context.driver.submit(FileRemoved(files[-1].name))
        return list(map(self._own_info, files))

    async def all(self, request: ListFilesRequest) -> FileList:
        """List the matching files of all nodes, after asking those that are in contact.

        Raises:
            MeshError: "bad-file-name" for an invalid pattern, "unknown-node" or "ambiguous-node".
        """
        context = self._context
        pattern = _pattern(request.pattern)
        listings = context.node.listings.view()
        texts = filter(None, map(str.strip, request.nodes.split(",")))
        named = tuple(dict.fromkeys(context.names.find(text, listings) for text in texts))
        await refresh_lists(context, named)
        now = context.clock.now()
        known = known_files(context.node, context.me, now)
        nodes = [node for node in named or sorted(known) if node in known]
        holders = [self._holder(node, known[node], now) for node in nodes]
        lists = [(holder, known[node].files) for holder, node in zip(holders, nodes, strict=True)]
        fresh_ns = context.node.cluster.pace.stretch(round((REFRESH_S + 1) * SECOND))
        found = FileList(
            # A million files take seconds, in which the node must go on answering its neighbours.
            files=await trio.to_thread.run_sync(_matching, pattern, lists),
            nodes=holders,
            nearby_only=not named and context.node.router.gossip_hops is not None,
            warnings=_warnings(holders, fresh_ns / SECOND),
        )
        if request.jobs == "yes":
            outputs = (file.name for file in found.files if file.copy)
            jobs = await trio.to_thread.run_sync(jobs_of, outputs)
            found.jobs = await survey_jobs(context, map(JobId, jobs), known)
        return found

    async def of_job(self, job: str) -> JobFiles:
        """List the files that a job has published, each as present, removed, lost or unknown.

        Raises:
            MeshError: "unknown-job" or "ambiguous-job".
        """
        context = self._context
        found = await job_outputs(context, find_results(context, job)[0])
        nodes = {node for each in found.outputs for node in (*each.holders, each.maker) if node}
        return JobFiles(
            found, {node: context.names.name_of(NodeId(node)) for node in sorted(nodes)}
        )

    def _own_info(self, file: PublishedFile) -> FileInfo:
        return _info(self._context.me, self._context.names.name_of(self._context.me), file)

    def _holder(self, node: NodeId, known: NodeFiles, now: Instant) -> FileHolder:
        as_of = known.as_of
        return FileHolder(
            node=node,
            name=self._context.names.name_of(node),
            as_of=format_time(as_of) if as_of else None,
            age_s=round(max(0, now - as_of) / SECOND, 1) if as_of else None,
            gone=known.is_gone,
            left=known.is_gone and node in self._context.node.cluster.directory.left,
        )

    def watched(self) -> list[WatchedFolder]:
        """List the watched folders, each with the entries that are not published."""
        return self._watches.view()

    def watch(self, request: WatchFolderRequest) -> list[WatchedFolder]:
        """Watch a folder, or change the settings of its watch, and return the new list.

        Raises:
            MeshError: "bad-folder", "bad-file-name" or "watches-full".
        """
        self._watches.add(request)
        return self.watched()

    def unwatch(self, request: FolderRequest) -> list[WatchedFolder]:
        """Stop watching a folder, whose files stay published, and return the new list.

        Raises:
            NotFound: "not-watched".
        """
        self._watches.remove(request.folder)
        return self.watched()


def _pattern(text: str) -> str:
    """Return a valid pattern without the slash that may end the name of a folder."""
    pattern = text.rstrip("/") or text
    check_name(pattern, "pattern")
    return pattern


def _matching(
    pattern: str, lists: list[tuple[FileHolder, Sequence[PublishedFile]]]
) -> list[FileInfo]:
    """Return the matching files of some nodes, sorted by name and then by the node's name."""
    found = [
        _info(holder.node, holder.name, file)
        for holder, files in lists
        for file in files
        if matches(pattern, file.name)
    ]
    return sorted(found, key=lambda file: (file.name, file.node_name))


def _info(node: str, node_name: str, file: PublishedFile) -> FileInfo:
    published_at = format_time(file.date)
    return FileInfo(file.name, file.cid, file.size, published_at, node, node_name, file.copy)


def _warnings(holders: list[FileHolder], fresh_s: float) -> list[str]:
    """Warn of the nodes whose lists are missing, or older than `fresh_s`."""
    warnings = []
    if unlisted := [holder for holder in holders if holder.as_of is None]:
        warnings.append(f"no complete list of files has arrived yet from {_names(unlisted)}")
    if old := [holder for holder in holders if (holder.age_s or 0) > fresh_s]:
        old.sort(key=lambda holder: holder.as_of or "")
        warnings.append(
            f"files may have changed on {_names(old)}: no contact now, and the oldest list is "
            f"from {old[0].as_of}"
        )
    return warnings


def _names(holders: list[FileHolder]) -> str:
    return some_names([holder.name for holder in holders], NAMED_MAX)


APPLICATIONS = {"files": FilesApi}
"""The handlers that the daemon creates, by the name under which its API object has them."""

OPERATIONS = (
    Operation("GET", "/v1/files", "List the published files of all nodes", FilesApi.all),
    Operation("POST", "/v1/files", "Publish the request body as a file", FilesApi.put, status=201),
    Operation("POST", "/v1/files/remove", "Remove published files of this node", FilesApi.remove),
    Operation(
        "GET", "/v1/jobs/{job}/files", "List the files that a job has published", FilesApi.of_job
    ),
    Operation(
        "GET",
        "/v1/watches",
        "List the watched folders and their pending files (control socket only)",
        FilesApi.watched,
    ),
    Operation(
        "POST",
        "/v1/watches",
        "Publish every file that appears in a folder (control socket only)",
        FilesApi.watch,
    ),
    Operation(
        "POST", "/v1/watches/stop", "Stop watching a folder (control socket only)", FilesApi.unwatch
    ),
)
"""The HTTP operations of this application."""
