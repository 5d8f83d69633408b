"""`MeshJournal`, in which a test's mesh and all its copies record what the verdict depends on."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeAlias

import pytest

FaultEntry: TypeAlias = dict[str, Any]
"""A fault as an entry of a timeline, as `random_faults` returns it."""

EntryKind: TypeAlias = Literal["fault", "claim", "trace", "warning"]
"""An entry's subject: a random fault, a copy's false claim, or a closed mesh's trace or warning."""


class MeshJournalEntry(NamedTuple):
    """One line of a journal. `mesh` is a label such as "mesh 1" or "a copy of mesh 1"."""

    kind: EntryKind
    mesh: str
    value: Any


@dataclass(frozen=True, slots=True)
class MeshJournal:
    """An append-only file. Unlike a list, it is shared with copies in other processes too."""

    path: Path

    def append(self, kind: EntryKind, mesh: str, value: object) -> None:
        """Add an entry. If the journal's test has ended, a false claim fails the present one."""
        if self.path.exists():
            with self.path.open("a", encoding="utf-8") as file:
                file.write(json.dumps((kind, mesh, value)) + "\n")
        elif kind == "claim":
            pytest.fail(f"false claim: {value}", pytrace=False)

    def read(self) -> list[MeshJournalEntry]:
        """Return all complete entries in their order."""
        lines = self.path.read_bytes().split(b"\n")[:-1]
        return [MeshJournalEntry(*json.loads(line)) for line in lines]
