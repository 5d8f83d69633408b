"""The events and the effect with which a node loads the records of archived jobs from its store."""

from dataclasses import dataclass

from protocols.types import JobId


@dataclass(frozen=True, slots=True)
class JobsWanted:
    """A request to have the records of some jobs in memory, because a user asks about them."""

    jobs: tuple[JobId, ...]
    """The ids or identities of the jobs. Unknown ones are harmless."""


@dataclass(frozen=True, slots=True)
class ReadRows:
    """A request to read rows of the store, which the driver answers with one `RowsRead`.

    The answer reflects every earlier `Persist`, even one that is not committed yet.
    """

    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RowsRead:
    """The answer to a `ReadRows`."""

    rows: tuple[tuple[str, bytes | None], ...]
    """Each key in the order of the request, with its value: None if absent, empty if damaged."""
