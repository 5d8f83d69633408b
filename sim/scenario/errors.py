"""The error that is raised for an invalid scenario, with the key at which the mistake is."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from meshd.base.intake.documents import (
    ParsedDocument,
)
from meshd.base.intake.key_faults import dotted
from protocols.errors import InputError, MeshError
from protocols.faults import KeyFault


class ScenarioError(InputError):
    """An error in a scenario that prevents it from running. Its code is "bad-scenario"."""

    def __init__(self, message: str, where: str = "") -> None:
        where = where.removeprefix(".")  # A script's action has no path before its keys.
        super().__init__("bad-scenario", f"{message}, at {where}" if where else message)
        self.where = where
        """Path of the offending key, such as `timeline[2].nodes`; "" for the whole scenario."""
        self.faults = [KeyFault((where,), self.message)]
        """Every mistake that the message lists. `where` is the key of the first."""

    @classmethod
    def from_faults(
        cls, faults: Sequence[KeyFault], document: ParsedDocument | None = None
    ) -> ScenarioError:
        """Return an error that lists all faults, with their lines in `document` if it is given."""
        error = cls((document or ParsedDocument({})).report(faults))
        error.where = dotted(faults[0].place)
        error.faults = faults
        return error


class UnknownId(ScenarioError, RuntimeError):
    """An error for a script that asks about a packet, letter or job that does not exist."""


class Unsupported(InputError):
    """An error for a valid call or scenario that only another driver can perform."""

    def __init__(self, message: str) -> None:
        super().__init__("unsupported-action", message)


@contextmanager
def at_key(where: str) -> Iterator[None]:
    """Turn any other `MeshError` in the block into a `ScenarioError` about the key `where`."""
    try:
        yield
    except ScenarioError:
        raise
    except MeshError as error:
        raise ScenarioError(error.message, where) from None


@contextmanager
def under_key(prefix: str) -> Iterator[None]:
    """Begin the key path of each fault in the block with `prefix`, and name it in the message."""
    try:
        yield
    except ScenarioError as error:
        errors = [ScenarioError(each.message, prefix + dotted(each.place)) for each in error.faults]
        raise ScenarioError.from_faults([each.faults[0] for each in errors]) from None


class UnsupportedWait(Unsupported):
    """A program's wait that simulated time cannot follow. It may be a bug, so no test skips it."""
