"""The cells of the comparison, and the choice of those that run by default."""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from tests.instants.lasting.lasting_axes import (
    ABSENCES,
    DISK_FAULTS,
    DURATIONS_S,
    EARLY_S,
    FAULTS,
    FEATURES,
    LINK_FAULTS,
    MESHES,
    NODE_FAULTS,
    NODES,
    ONSETS,
    SHORTAGES,
    Keys,
)

CI_CELLS = (
    "plain:passes:drained:d:before:15m",
    "sink:ring:mute:d:during:15m",
    "stages:ring:paused:b:during:15m",
    "verified:ring:one-way:ab:before:15m",
    "copies:ring:full:c:before:15m",
    "operators:line:isolated:c:before:15m",
    "chain:ring:lossy:ab:before:15m",
    "gather:ring:cut:bc:during:15m",
    "files:line:dead:d:before:15m",
    "standing:passes:ahead:b:before:15m",
    "service:ring:full:c:before:15m",
    "ledger:ring:isolated:b:during:15m",
    "model:ring:isolated:b:during:15m",
    "letters:line:drained:d:before:15m",
    "resident:ring:cut:ab:during:15m",
    "ledger:ring:no-space:a:during:15m",
    "copies:ring:locked:c:before:15m",
    "idle:ring:hung:b:during:15m",
    "standing:ring:no-memory:b:before:15m",
    "resident:ring:no-tasks:b:before:15m",
    "overdue:ring:isolated:a:during:15m",
)
"""The cells that CI runs. They have each feature, mesh and fault at least once."""

MODEL_CELLS = (
    *(f"model:ring:{fault}:b:{onset}:15m" for fault in NODE_FAULTS for onset in ONSETS),
    *(f"model:ring:{fault}:ab:during:15m" for fault in LINK_FAULTS),
    *(f"model:ring:{fault}:b:during:15m" for fault in DISK_FAULTS),
    *(f"model:ring:{fault}:b:{onset}:15m" for fault in SHORTAGES for onset in ONSETS),
    "model:ring:dead:a:during:15m",
    "model:line:dead:b:before:15m",
    "model:line:full:b:before:15m",
    "model:passes:dead:b:before:15m",
    "model:passes:drained:d:before:15m",
)
"""The cells of served models. Few wait out their fault, because that takes up to 17 CPU s."""

LEADER_CELLS = (
    *(f"ledger:ring:{fault}:a:during:15m" for fault in ("full", *DISK_FAULTS)),
    *(f"idle:ring:{fault}:b:during:15m" for fault in ("full", *DISK_FAULTS)),
)
"""The cells that strike the disk of a service's first leader, while it is busy or idle."""

LONG_CELLS = (
    "plain:line:dead:b:before:2h",
    "sink:line:full:d:before:2h",
    "stages:line:cut:ab:before:2h",
    "verified:line:dead:b:during:2h",
    "copies:line:dead:b:during:2h",
    "operators:line:dead:c:before:2h",
    "chain:passes:dead:a:during:2h",
    "gather:passes:dead:c:before:2h",
    "files:line:isolated:c:before:2h",
    "files:line:dead:d:before:2h",
    "standing:passes:dead:b:during:2h",
    "service:line:dead:b:during:2h",
    "ledger:line:dead:d:before:2h",
    "letters:line:dead:d:before:2h",
    "resident:passes:dead:b:during:2h",
    "idle:line:hung:d:before:2h",
    "overdue:ring:dead:a:during:2h",
)
"""The faults of two hours. Each strikes what the work needs, or the run would end long before."""


class Cell(NamedTuple):
    """One feature on one mesh, with at most one lasting fault."""

    feature: str
    mesh: str
    fault: str = ""
    victim: str = ""
    """The impaired node, such as `b`, or link, such as `ab`."""
    onset: str = ""
    """Whether the fault begins `before` the work or `during` it."""
    duration: str = ""

    def __str__(self) -> str:
        return ":".join(filter(None, self))

    @classmethod
    def from_name(cls, name: str) -> Cell:
        return cls(*name.split(":"))

    @property
    def healthy(self) -> Cell:
        """The same cell without its fault."""
        return Cell(self.feature, self.mesh)

    @property
    def dead(self) -> Cell:
        """The same cell with its victim switched off for the same time."""
        return self._replace(fault="cut" if self.fault in LINK_FAULTS else "dead")

    @property
    def fault_begin_s(self) -> float:
        return MESHES[self.mesh].busy_s if self.onset == "during" else EARLY_S

    @property
    def fault_end_s(self) -> float:
        return self.fault_begin_s + DURATIONS_S.get(self.duration, 0)

    def fault_action(self) -> Keys:
        """Return the fault as an entry of a scenario's timeline."""
        times = {"at": f"{self.fault_begin_s}s", "for": f"{DURATIONS_S[self.duration]}s"}
        if self.fault in LINK_FAULTS:
            return {**LINK_FAULTS[self.fault], "between": [*self.victim], **times}
        return {**FAULTS[self.fault], "nodes": self.victim, **times}


def all_cells() -> Iterator[Cell]:
    """Yield every combination in which the user can ask for the work."""
    for axes in product(FEATURES, MESHES, FAULTS, DURATIONS_S):
        yield from _variants(*axes)


def chosen_cells() -> list[Cell]:
    """Return the cells that run by default."""
    named = map(Cell.from_name, (*CI_CELLS, *MODEL_CELLS, *LEADER_CELLS, *LONG_CELLS))
    return [*dict.fromkeys((*_covering_array(), *named))]


def _covering_array() -> Iterator[Cell]:
    """Yield a cell of 15 minutes for each feature, mesh and fault, except for served models.

    Victims and onsets rotate as in a Latin square, so each fault strikes every victim of every mesh
    at both onsets. All faults of one feature and mesh are spread over the victims too.
    """
    features = (feature for feature in FEATURES if feature != "model")
    axes = (features, MESHES, FAULTS)
    for (row, feature), (column, mesh), (layer, fault) in product(*map(enumerate, axes)):
        if variants := [*_variants(feature, mesh, fault, "15m")]:
            yield variants[(row + 2 * column + layer) % len(variants)]


def _variants(feature: str, mesh: str, fault: str, duration: str) -> Iterator[Cell]:
    """Yield a cell for each victim and onset."""
    if feature in ("ledger", "idle") and mesh == "passes":
        return  # A service's three guardians must stay in contact with each other.
    if FEATURES[feature].is_overdue:
        if mesh != "passes" and fault in ABSENCES:
            yield Cell(feature, mesh, fault, "a", "during", duration)
        return
    victims = MESHES[mesh].links if fault in LINK_FAULTS else NODES
    for onset, victim in product(ONSETS, victims):
        if (victim, onset) != ("a", "before"):  # The user's own node must accept the work first.
            yield Cell(feature, mesh, fault, victim, onset, duration)
