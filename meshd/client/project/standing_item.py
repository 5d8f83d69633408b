"""Builds and orders a standing job from its options, and compares it with its table."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from meshd.base.names import some_names
from meshd.client.archive_changes import with_archives_opened
from meshd.client.connection import Client
from meshd.client.options.program import job_keys, program_keys, time_limit_warnings
from meshd.client.options.standing import StandingOptions
from meshd.client.project.described import DescribedWork
from meshd.client.project.item import ItemPlan, Planning, Record
from meshd.client.standing import build_standing, standing_path
from meshd.client.upload import blob_sizes, upload
from meshd.host.jobfiles.build import BuiltJob
from protocols.errors import InputError
from protocols.faults import keyed

_RESTART = "stop it, and apply again once it has stopped everywhere; its results are kept"
"""The advice for a key that a running job cannot change."""


@dataclass(frozen=True)
class StandingRequest:
    """A standing job that is built, and can be checked and ordered."""

    client: Client
    work: DescribedWork[StandingOptions]
    job: BuiltJob

    @classmethod
    def from_work(
        cls, client: Client, work: DescribedWork[StandingOptions], warn: Callable[[str], None]
    ) -> StandingRequest:
        """Check a job's options and read its files, or raise an `InputError`."""
        with work.naming_keys():
            keys = _keys(work, warn)
            client.get("/v1/id")  # Fail before reading any files if no daemon is running.
            if "image" in keys:
                client.machine.require_installation("image")
            for warning in time_limit_warnings(keys):
                warn(warning)
            return cls(client, work, build_standing(keys, work.name, work.folder, warn))

    def check(self, *, replace: bool) -> Record:
        """Return the `PlannedChanges` of `order`."""
        answer = self._post("/check", replace=replace, blob_sizes=blob_sizes(self.job.blobs))
        return with_archives_opened(self.client, answer, self.job)

    def order(self, *, replace: bool) -> Record:
        """Upload the program and start or replace the job. Return its `StandingSummary`."""
        upload(self.client, self.job.blobs)
        return self._post("", replace=replace)

    def _post(self, more: str, **body: Any) -> Record:
        work = self.work
        options = work.options
        body |= {"name": work.name, "pattern": options.pattern, "nodes": options.nodes}
        body |= {"existing": options.existing, "remove_files": options.remove_files}
        body |= {"project": work.project} if work.project else {}
        with work.naming_keys():
            return dict(self.client.post(f"/v1/standing{more}", spec=self.job.spec, **body))


def plan(planning: Planning, item: ItemPlan, present: Record | None) -> None:
    """Compare a standing job's table with its `StandingSummary`, if the daemon has one."""
    work = DescribedWork.from_table(planning.file, "standing", item.name)
    request = StandingRequest.from_work(planning.client, work, planning.warn)
    if present and present["status"] == "stopping":
        message = f"it can start again only once it has stopped on {some_names(item.waiting)}"
        return item.needs(f"{message}; apply again then", "show", item.name)
    if present and present["status"] == "running" and (fault := _fixed_key(work.options, present)):
        return item.needs(f"{fault}; {_RESTART}", "stop", item.name)
    planned = request.check(replace=bool(present))
    item.propose(planned, partial(request.order, replace=bool(present)), is_new=not present)
    item.sends(request.job.blobs, request.job.spec)
    item.goes_to(planned.get("nodes", ()), present["nodes"] if present else ())
    if others := planned["other_nodes"]:
        message = f"`on` lacks {some_names(others)}, but a running job cannot lose a node"
        item.needs(f"{message}; {_RESTART}", "stop", item.name)


def listing(client: Client) -> dict[str, Record]:
    return {row["name"]: row for row in client.get("/v1/standing")}


def waiting(summary: Record) -> list[str]:
    is_stopping = summary["status"] == "stopping"
    return [
        node["node_name"]
        for node in summary["nodes"]
        if (node["state"] != "stopped" if is_stopping else node["state"] in ("ordered", "fetching"))
    ]


def stop(client: Client, name: str) -> Record:
    return dict(client.post(standing_path(name, "/stop")))


def _fixed_key(options: StandingOptions, present: Record) -> str:
    """Return how a table differs from a running job in a key that cannot change, or ""."""
    if (options.pattern or "").rstrip("/") != present["pattern"]:
        return f"it runs on {present['pattern']!r}, and `published` cannot change while it runs"
    if options.existing and not present["existing"]:
        return "it was started without `existing`, which cannot change while it runs"
    return ""


def _keys(work: DescribedWork[StandingOptions], warn: Callable[[str], None]) -> dict[str, Any]:
    """Return the keys of a job file that describe one run."""
    options = work.options
    image = options.container.image
    if not work.program and options.model is None and image is None:
        raise InputError(
            "usage", work.lacking_program("standing", keyed(t"an <--image> or a <--model>"))
        )
    if not options.pattern:
        raise InputError(
            "usage", keyed(t"name the files to run on with <--published>, such as 'images/*'")
        )
    if not options.nodes:
        raise InputError("usage", keyed(t"name the nodes that run it with <--on>, such as 'sat-*'"))
    keys = job_keys(options)
    if options.model:
        kind = "onnx" if options.model.suffix == ".onnx" else "wasm"
        keys |= {"kind": kind, "command": work.program}
    else:
        keys |= program_keys(work.program, image, options.shard.file, work.folder)
    return keys | {"files": work.files(keys.get("files", []), options.exclude or [], warn)}
