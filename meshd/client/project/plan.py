"""Compares all tables of a project with what a daemon has ordered, and orders the differences."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from meshd.base.names import some_names
from meshd.client.connection import Client
from meshd.client.project import model_item, resident_item, service_item, standing_item
from meshd.client.project.item import ItemPlan, Planning, Record
from meshd.client.project.keys import WorkKind
from protocols.errors import InputError, MeshError, reword

_DAEMON_LOST = ("no-daemon", "daemon-unreachable", "daemon-gone")
"""The codes after which no further item can be checked or ordered."""

_FULL: dict[WorkKind, str] = {
    "service": "services-full",
    "model": "services-full",
    "standing": "standing-full",
    "resident": "resident-full",
}
"""The code with which a daemon refuses one item too many, by the item's kind."""

_OVERRUNS_MAX = 10
"""Maximum number of exceeded limits in one error, since each node has a limit of its own."""


class ItemModule(Protocol):
    """The functions that each kind of lasting work supplies."""

    def listing(self, client: Client) -> dict[str, Record]:
        """Return the daemon's record of each item of the kind, by name."""

    def plan(self, planning: Planning, item: ItemPlan, present: Record | None, /) -> None:
        """Complete the plan of an item that has a table, given its record in the listing."""

    def waiting(self, summary: Record) -> list[str]:
        """Return the names of the nodes that have yet to get or finish an item's latest order."""

    def stop(self, client: Client, name: str) -> Record:
        """Stop an item without deleting its data, and return its record."""


_MODULES: dict[WorkKind, ItemModule] = {
    "service": service_item,
    "model": model_item,
    "standing": standing_item,
    "resident": resident_item,
}
"""The functions of each kind, in the order in which work starts: first what programs may ask."""


@dataclass
class ProjectPlan:
    """The differences between a project and a mesh, each of which has passed a dry run."""

    planning: Planning
    items: list[ItemPlan] = field(default_factory=list)

    @classmethod
    def from_mesh(cls, planning: Planning, *, prune: bool) -> ProjectPlan:
        """Check every table against the daemon, and change nothing.

        Raises:
            MeshError: With the code of the first item that fails, and the messages of all.
        """
        plan = cls(planning)
        plan._check_file(prune=prune)
        project = planning.project
        errors: list[MeshError] = []
        for kind in _MODULES:
            tables = planning.file.tables[kind]
            listing = plan._listing(kind, is_needed=prune or bool(tables))
            for name, table in tables.items():
                for warning in table.warnings:
                    planning.warn(warning)
                with _collecting(errors, kind, name):
                    plan.items.append(plan._compare(ItemPlan(kind, name), listing.get(name)))
            for name, present in listing.items():
                if name not in tables and project and present["project"] == project:
                    plan._add_unlisted(ItemPlan(kind, name, is_listed=False), present, prune=prune)
        _raise_all([*errors, *_overruns(plan.items)])
        return plan

    def apply(self, report: Callable[[Record], None]) -> None:
        """Order all changes, and report each item once it is done. One failure holds up no other.

        A service's update may wait for a trial turn, so it follows the orders that never wait.
        Nothing is pruned unless all else has succeeded, since a new item may replace an old one.

        Raises:
            MeshError: With the code of the first item that fails, and the messages of all.
        """
        errors: list[MeshError] = []

        def rank(item: ItemPlan) -> tuple[bool, bool]:
            return item.action == "stop", (item.kind, item.action) == ("service", "update")

        for item in sorted(self.items, key=rank):
            if item.action == "stop" and errors:
                break
            with _collecting(errors, item.kind, item.name):
                if item.action != "none":
                    answer = item.order()
                    item.waiting = _MODULES[item.kind].waiting(answer)
                    item.warnings = answer.get("warnings", [])
                self.warn_of(item)
                report(item.to_record())
        _raise_all(errors)

    def warn_of(self, item: ItemPlan) -> None:
        for warning in item.warnings:
            self.planning.warn(f"{item.kind} {item.name}: {warning}")

    def to_record(self) -> Record:
        return {
            "project": self.planning.project,
            "changed": any(item.action != "none" for item in self.items),
            "needs_attention": any(item.attention for item in self.items),
            "items": [item.to_record() for item in self.items],
        }

    def _check_file(self, *, prune: bool) -> None:
        file = self.planning.file
        fault = ""
        if prune and not self.planning.project:
            fault = "pruning needs the project's name; set `name` in the table [project]"
        elif not prune and not any(file.tables.values()):
            fault = "it describes no work; add a table such as [tool.meshd.resident.NAME]"
        elif shared := sorted(file.tables["service"].keys() & file.tables["model"].keys()):
            fault = f"a service and a model cannot both be called {shared[0]}; rename one"
        if fault:
            raise InputError("bad-project", file.document.located(None, fault))

    def _listing(self, kind: WorkKind, *, is_needed: bool) -> dict[str, Record]:
        """List the items of a kind. A token need not cover a kind that the project does not use."""
        try:
            listing = _MODULES[kind].listing(self.planning.client)
        except MeshError as error:
            if is_needed or error.code != "capability-refused":
                raise
            return {}
        if any("project" not in record for record in listing.values()):
            raise MeshError("bad-request", "the daemon's release knows no projects; upgrade it")
        return listing

    def _compare(self, item: ItemPlan, present: Record | None) -> ItemPlan:
        module = _MODULES[item.kind]
        item.waiting = module.waiting(present) if present else []
        if present and _is_commanded_here(present) and self.planning.is_foreign(item, present):
            return item
        module.plan(self.planning, item, present)
        return item

    def _add_unlisted(self, item: ItemPlan, present: Record, *, prune: bool) -> None:
        """Add an item of the project whose table is gone, unless it has stopped everywhere."""
        module = _MODULES[item.kind]
        item.waiting = module.waiting(present)
        if present["status"] in ("stopped", "taken-over") or not _is_commanded_here(present):
            return
        if prune and present["status"] != "stopping":
            item.action = "stop"
            item.order = partial(module.stop, self.planning.client, item.name)
        elif present["status"] == "stopping":
            item.is_listed = True
        self.items.append(item)


def _is_commanded_here(present: Record) -> bool:
    """Return whether a listed item is not merely this node's copy of another's resident program."""
    return bool(present.get("started_here", True))


def _overruns(items: list[ItemPlan]) -> Iterator[MeshError]:
    """Yield an error for each limit that the items exceed together, though none does alone."""
    users: dict[tuple[WorkKind, str, int], list[str]] = defaultdict(list)
    for item in items:
        for limit, room in item.room.items():
            users[item.kind, limit, room].append(item.name)
    found = [(*key, names) for key, names in users.items() if len(names) > key[2]]
    for kind, limit, room, names in found[:_OVERRUNS_MAX]:
        message = f"the project adds {len(names)} {limit}, but there is room for {room}"
        advice = f"remove some of the tables {some_names(names)}, or stop other work"
        yield MeshError(_FULL[kind], f"{message}; {advice}")


@contextmanager
def _collecting(errors: list[MeshError], kind: WorkKind, name: str) -> Iterator[None]:
    """Add an item's error to a list, with the item's name. Raise them all if the daemon is lost."""
    try:
        yield
    except MeshError as error:
        if not any(fault.place[-2:] == (kind, name) for fault in error.faults):
            reword(error, f"{kind} {name}: {error.message}")
        errors.append(error)
        if error.code in _DAEMON_LOST:
            _raise_all(errors)


def _raise_all(errors: list[MeshError]) -> None:
    if errors:
        reword(errors[0], "\n".join(error.message for error in errors))
        errors[0].faults = [fault for error in errors for fault in error.faults]
        raise errors[0]
