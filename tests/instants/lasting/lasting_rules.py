"""The two rules of the comparison, and the exceptions that the manual makes to them."""

from collections.abc import Callable
from dataclasses import dataclass

from tests.instants.lasting.lasting_axes import DISK_FAULTS, FEATURES
from tests.instants.lasting.lasting_cells import Cell
from tests.instants.lasting.lasting_runs import Ending, run_cell

SAME_OUTCOME = "a temporary fault changes no outcome"
NO_WORSE_THAN_DEAD = "an impaired node is no worse than a dead one"

SUCCESSES = {"completed", "served", "answered", "ok", "updated", "fetched"}
"""The states in which work must end without a fault, for a comparison to mean anything."""

SLACK_S = 90
"""Time by which work may end later than beside a dead node, whose silence is noticed sooner."""

_REFUSING = ("full", *DISK_FAULTS)
"""The faults under which a node stays in the mesh, but cannot keep a result or a copy."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A cell that breaks a rule, with the ending of the control run that shows it."""

    cell: Cell
    rule: str
    ending: Ending
    control: Ending

    def __str__(self) -> str:
        control = self.cell.healthy if self.rule == SAME_OUTCOME else self.cell.dead
        return f'breaks "{self.rule}": {self.ending}, but {control} has {self.control}'

    @property
    def exemption(self) -> Exemption | None:
        """The exception in the manual that allows this difference, if there is one."""
        matching = (each for each in EXEMPTIONS if each.rule == self.rule and each.applies(self))
        return next(matching, None)


@dataclass(frozen=True, slots=True)
class Exemption:
    """An exception to one rule."""

    name: str
    rule: str
    quote: str
    """The words of `docs/guide/promises.md` that make the exception."""
    example: str
    """A cell that needs the exception. A test fails once it no longer does."""
    applies: Callable[[Difference], bool]


def _is_sink_full(difference: Difference) -> bool:
    cell = difference.cell
    jobs = (each for each in FEATURES[cell.feature].timeline if each["do"] == "submit")
    return cell.fault in _REFUSING and any(job["to"] == cell.victim for job in jobs)


def _waits_for_room(difference: Difference) -> bool:
    """Return whether a standing job is late by a backoff, where a dead node had stalled it too."""
    cell = difference.cell
    is_stalled = difference.control.at_s >= cell.fault_end_s
    return (cell.feature, cell.fault) == ("standing", "full") and is_stalled


def _waits_for_copy(difference: Difference) -> bool:
    """Return whether a job ends within one backoff after its only second holder has recovered."""
    cell = difference.cell
    is_refusing = cell.feature in ("copies", "operators") and cell.fault in ("drained", *_REFUSING)
    is_stalled = difference.control.at_s >= cell.fault_end_s
    return is_refusing and is_stalled and difference.ending.at_s <= difference.control.at_s + 120


def _has_client_crashed(difference: Difference) -> bool:
    cell = difference.cell
    is_crash = (cell.feature, cell.fault, cell.victim) == ("model", "dead", "a")
    return is_crash and set(difference.ending.states) <= {"answered", "source-down"}


def _is_refused(difference: Difference) -> bool:
    """Return whether a job was refused because c, the holder of its file, is dead."""
    cell = difference.cell
    is_holder_dead = (cell.feature, cell.fault, cell.victim) == ("files", "dead", "c")
    return is_holder_dead and difference.ending.states == ("refused holder-gone",)


EXEMPTIONS = (
    Exemption(
        "refused",
        SAME_OUTCOME,
        "A new job is refused with `holder-gone` if the only holder of one of its files has been"
        " declared dead.",
        "files:ring:dead:c:before:15m",
        _is_refused,
    ),
    Exemption(
        "full-sink",
        NO_WORSE_THAN_DEAD,
        "A job waits for a sink whose store is full or whose disk is sick, whereas it replaces a"
        " dead sink.",
        "copies:passes:full:a:during:15m",
        _is_sink_full,
    ),
    Exemption(
        "room-backoff",
        NO_WORSE_THAN_DEAD,
        "A standing job retries a full store with backoff, so it can resume later than it would"
        " after a restart.",
        "standing:ring:full:b:during:15m",
        _waits_for_room,
    ),
    Exemption(
        "copy-backoff",
        NO_WORSE_THAN_DEAD,
        "If the only node for a second copy is drained, full or sick, it is asked again with"
        " backoff, so the job can resume up to two minutes later than after a restart.",
        "operators:line:drained:c:before:15m",
        _waits_for_copy,
    ),
    Exemption(
        "crashed-client",
        SAME_OUTCOME,
        "A request to a served model fails if the client's own daemon crashes",
        "model:ring:dead:a:during:15m",
        _has_client_crashed,
    ),
)


class Comparison:
    """Judges cells by their control runs, each of which is made once and only if it is needed."""

    def __init__(self) -> None:
        self.endings: dict[Cell, Ending] = {}

    def difference(self, cell: Cell) -> Difference | None:
        """Run a cell, and return how it breaks a rule, or None if it keeps both."""
        healthy = self._ending(cell.healthy)
        assert healthy.states and set(healthy.states) <= SUCCESSES, f"{cell.healthy}: {healthy}"
        ending = self._ending(cell)
        if ending.states != healthy.states:
            return Difference(cell, SAME_OUTCOME, ending, healthy)
        if ending.at_s <= healthy.at_s + SLACK_S:
            return None
        dead = self._ending(cell.dead)
        if dead.states == healthy.states and ending.at_s > dead.at_s + SLACK_S:
            return Difference(cell, NO_WORSE_THAN_DEAD, ending, dead)
        return None

    def _ending(self, cell: Cell) -> Ending:
        if cell not in self.endings:
            self.endings[cell], _ = run_cell(cell)
        return self.endings[cell]
