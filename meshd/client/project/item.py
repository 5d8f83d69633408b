"""The plan for one item of a project: what differs from its table, and how to order the change."""

import shlex
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypeAlias

from meshd.client.connection import Client
from meshd.client.project.file import ProjectFile
from meshd.client.project.keys import WorkKind
from meshd.client.project.metadata import project_name
from meshd.host.jobfiles.content import BlobSet
from protocols.types import Cid

Record: TypeAlias = dict[str, Any]
"""An answer of the daemon."""


@dataclass
class ItemPlan:
    """The action that one resident program, standing job, service or served model needs."""

    kind: WorkKind
    name: str
    action: Literal["none", "start", "update", "stop"] = "none"
    changes: list[str] = field(default_factory=list)
    waiting: list[str] = field(default_factory=list)
    """The names of the nodes that have yet to get or finish an order, which is no difference."""
    attention: list[dict[str, str]] = field(default_factory=list)
    """The differences that need a person, each with a `message` and the `command` that helps."""
    is_listed: bool = True
    """Whether the project's file still has a table for the item."""
    warnings: list[str] = field(default_factory=list)
    """The daemon's warnings about the action."""
    room: dict[str, int] = field(default_factory=dict)
    """The number of items for which there is room, by each limit that the action counts against."""
    order: Callable[[], Record] = dict
    """Performs the action, and returns the daemon's answer."""
    blobs: BlobSet = field(default_factory=BlobSet)
    """The blobs of the version that the action orders."""
    is_divided: bool = False
    """Whether a node gets only the blobs of its platform, or of its stage of a model."""
    earlier_blobs: dict[Cid, int | None] = field(default_factory=dict)
    """The sizes of the blobs of the present version, with None for those that the daemon lacks."""
    receivers: dict[str, bool] = field(default_factory=dict)
    """The names of the nodes that get the version, and whether each has the present one."""
    transfers: list[Record] = field(default_factory=list)
    """The estimates of what the action sends, which only `diff` makes."""

    def propose(self, planned: Record, order: Callable[[], Record], *, is_new: bool) -> None:
        """Take the answer to a dry run, and make `order` the action if it changes anything."""
        if planned["changes"]:
            self.action = "start" if is_new else "update"
            self.changes = planned["changes"]
            self.warnings = planned["warnings"]
            self.room = planned.get("room", {})
            self.earlier_blobs = planned.get("earlier_blobs", {})
            self.order = order

    def sends(self, blobs: BlobSet, spec: Record) -> None:
        """Note the blobs that the action sends, given its job's specification."""
        self.blobs = blobs
        self.is_divided = any(len(spec.get(key) or ()) > 1 for key in ("environments", "image"))

    def goes_to(self, nodes: Iterable[str], present: Iterable[Record]) -> None:
        """Note the names of the action's nodes, given the records of the item's present nodes."""
        holders = {node["node_name"] for node in present}.difference(self.waiting)
        self.receivers = {name: name in holders for name in nodes}

    def needs(self, message: str, *command: str) -> None:
        """Note a difference that `apply` leaves alone, and the words that follow `meshd KIND`."""
        words = ["meshd", self.kind, *command]
        self.attention.append({"message": message, "command": shlex.join(words)})

    def to_record(self) -> Record:
        keys = ("kind", "name", "action", "changes", "waiting", "attention", "is_listed")
        return {key: getattr(self, key) for key in (*keys, "transfers")}


@dataclass(frozen=True)
class Planning:
    """The client, the file and the settings with which each item is compared."""

    client: Client
    file: ProjectFile
    warn: Callable[[str], None]
    wait_s: float
    """Seconds for which the update of a service may wait for its trial turn."""
    files: ExitStack
    """Keeps the files of packaged models until all orders are given."""

    @property
    def project(self) -> str | None:
        """The name of the project, if it has one."""
        return project_name(self.file.document.data)

    def is_foreign(self, item: ItemPlan, present: Record) -> bool:
        """Return whether some work belongs to another project, and then note that in its item."""
        if present["project"] in ("", self.project):
            return False
        message = f"it belongs to the project {present['project']}; rename yours, or take it"
        verb = "run" if (item.kind, present["status"]) == ("service", "stopped") else "update"
        item.needs(message, verb, item.name, *self.project_option)
        return True

    @property
    def project_option(self) -> list[str]:
        """The words with which an advised command finds the project from the current folder."""
        folder = self.file.folder
        return [] if folder.resolve() == Path.cwd() else ["--project", str(folder)]
