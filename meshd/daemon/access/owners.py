"""The names of a daemon's users, and the user and the project to which lasting work belongs.

A job's user is in the job's own record, and the token that started it is in the usage ledger.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from meshd.daemon.access.rules import Subject
from meshd.daemon.saved_files import RestoreFailures, SavedFile
from protocols.errors import MeshError
from protocols.types import JobId

USERS_FILE = "users.json"
"""Name of the file in the daemon's home that stores the users' names and their claims."""

USER_NAMES_MAX = 4_096
"""Maximum number of tokens whose names a daemon remembers. Older ones are shown by their ids."""

PROJECT_ITEMS_MAX = 4_096
"""Maximum number of items of one kind whose project is remembered. The oldest lose theirs."""


class WorkClaim(msgspec.Struct, frozen=True):
    """The record that some lasting work belongs to a user, and counts against a token."""

    user: str
    token: str
    """The id of the token with which the work was started."""
    slots: int


class Holding(NamedTuple):
    """The state of one service, standing job, served model or executor."""

    is_running: bool
    claim: WorkClaim | None = None
    """The claim on the work if it is not a saved one, as for an executor."""
    jobs: frozenset[JobId] = frozenset()
    """The jobs whose slots the claim already covers."""


ItemKind: TypeAlias = Literal["resident", "standing", "service"]
"""The kinds of lasting work whose project is stored here. A served model carries its own."""

Inventory: TypeAlias = Callable[[], Mapping[str, Holding]]
"""A function that returns all work of one kind that a request can name, by that name."""


class _Saved(msgspec.Struct, frozen=True):
    names: dict[str, str] = {}
    """The name of each user and each token by its id, oldest first."""
    claims: dict[Subject, dict[str, WorkClaim]] = {}
    projects: dict[str, dict[str, str]] = {}
    """The project of each item by its kind and name, oldest first."""


class Owners:
    """Keeps the users' names and claims across restarts. Work without a claim is the owner's."""

    def __init__(self, home: Path, failures: RestoreFailures) -> None:
        self.inventories: dict[Subject, Inventory] = {}
        """The inventory of each kind of lasting work, which its handlers add."""
        self._file = SavedFile(home / USERS_FILE, _Saved, failures)
        self._saved = _Saved()

    def restore(self) -> None:
        loss = "all lasting work belongs to the daemon's owner, and to no project"
        advice = "stop them, and let their users start them again"
        self._saved = self._file.restore(loss, advice) or _Saved()

    @property
    def names(self) -> dict[str, str]:
        """The known names of users and tokens, by their ids."""
        return self._saved.names

    def name_of(self, user: str | None) -> str | None:
        """Return the name of the user or the token with this id, or None if none is known."""
        return self._saved.names.get(user or "")

    def learn_name(self, user: str, name: str) -> None:
        """Remember the name of a user or a token. A full disk must not refuse their request."""
        if name and self._saved.names.get(user) != name:
            names = list({**self._saved.names, user: name}.items())[-USER_NAMES_MAX:]
            self._saved = replace(self._saved, names=dict(names))
            with suppress(MeshError):
                self._file.write(self._saved)

    def exists(self, subject: Subject, name: str) -> bool:
        return name in self.inventories[subject]()

    def claim_on(self, subject: Subject, name: str) -> WorkClaim | None:
        """Return the claim on some work, or None if it has none or no longer exists."""
        holding = self.inventories[subject]().get(name)
        if holding is None:
            return None
        return holding.claim or self._saved.claims.get(subject, {}).get(name)

    def user_of(self, subject: Subject, name: str) -> str | None:
        """Return the user who started some work, or None if no user has."""
        claim = self.claim_on(subject, name)
        return claim.user or None if claim else None

    def set_claim(self, subject: Subject, name: str, claim: WorkClaim | None) -> None:
        """Save or delete the claim on a name, and drop those on work that no longer exists.

        Raises:
            MeshError: "unwritable-file" if the change cannot be stored.
        """
        before = self._saved.claims.get(subject, {})
        if before.get(name) == claim:
            return
        others = self.inventories[subject]().keys() - {name}
        claims = {key: each for key, each in before.items() if key in others}
        if claim is not None:
            claims[name] = claim
        saved = replace(self._saved, claims={**self._saved.claims, subject: claims})
        self._file.write(saved)
        self._saved = saved

    def project_of(self, kind: ItemKind, name: str) -> str:
        """Return the name of the project whose table has last described an item, or ""."""
        return self._saved.projects.get(kind, {}).get(name, "")

    def set_project(self, kind: ItemKind, name: str, project: str) -> None:
        """Save the project of an item, or forget it if `project` is empty.

        Raises:
            MeshError: "unwritable-file" if the change cannot be stored.
        """
        if self.project_of(kind, name) == project:
            return
        items = {**self._saved.projects.get(kind, {}), name: project}.items()
        kept = dict([item for item in items if item[1]][-PROJECT_ITEMS_MAX:])
        saved = replace(self._saved, projects={**self._saved.projects, kind: kept})
        self._file.write(saved)
        self._saved = saved

    def project_changes(self, kind: ItemKind, name: str, project: str) -> list[str]:
        """Return a phrase if an item would join a project, and otherwise none."""
        is_joining = project not in ("", self.project_of(kind, name))
        return [f"project set to {project}"] if is_joining else []

    def running(self, token: str) -> Iterator[tuple[Subject, str, int, frozenset[JobId]]]:
        """Yield the kind, name, slots and jobs of all lasting work that counts against a token."""
        for subject, inventory in self.inventories.items():
            for name, holding in inventory().items():
                claim = holding.claim or self._saved.claims.get(subject, {}).get(name)
                if holding.is_running and claim is not None and claim.token == token:
                    yield subject, name, claim.slots, holding.jobs
