"""The plan for one item of a project: what differs from its table, and how to order the change."""

import shlex
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypeAlias

from meshd.client.connection import Client
from meshd.client.project.file import ProjectFile
from meshd.client.project.keys import WorkKind
from meshd.client.project.metadata import project_name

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

    def propose(self, planned: Record, order: Callable[[], Record], *, is_new: bool) -> None:
        """Take the answer to a dry run, and make `order` the action if it changes anything."""
        if planned["changes"]:
            self.action = "start" if is_new else "update"
            self.changes = planned["changes"]
            self.warnings = planned["warnings"]
            self.room = planned.get("room", {})
            self.order = order

    def needs(self, message: str, *command: str) -> None:
        """Note a difference that `apply` leaves alone, and the words that follow `meshd KIND`."""
        words = ["meshd", self.kind, *command]
        self.attention.append({"message": message, "command": shlex.join(words)})

    def to_record(self) -> Record:
        keys = ("kind", "name", "action", "changes", "waiting", "attention", "is_listed")
        return {key: getattr(self, key) for key in keys}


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
