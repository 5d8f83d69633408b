"""The tombstones of served models, and the rule that decides between two models of one name.

A model ends when its owner stops it, when a later model takes its name, or when its origin is
revoked. Every node that learns of the end stores a tombstone. It never again controls, hosts or
uses that model, and it passes the tombstone to any node that still does.
"""

from collections.abc import Iterable

import msgspec

from protocols.errors import NotFound
from protocols.serve import ControlState, ControlTerm
from protocols.types import MILLISECOND, Instant

TOMBSTONES_MAX = 1_024
"""Number of ended models that a daemon remembers. The one that ended first is forgotten first."""

NAME_CONFLICT = "name-conflict"
"""The reason for the end of a model whose name a later model has taken."""

REVOKED = "revoked"
"""The reason for the end of a model whose origin's certificate was revoked."""

_EXPLANATIONS = {
    NAME_CONFLICT: "it was replaced by another model that was served under the same name",
    REVOKED: "it was cancelled, because the certificate of the node that served it was revoked",
}
"""The message for each reason for which a model is cancelled."""

_RANDOM_BITS = 20
"""Number of random bits at the end of a model's id. The 42 bits before them count milliseconds."""


def new_model_id(now: Instant, entropy: int) -> int:
    """Return the id of a model that is served at `now`, given a random number.

    Ids grow with time. Of two models with one name the higher id stays (last writer wins), so a
    model that its owner has given up for lost or has stopped cannot displace its replacement.
    """
    return (now // MILLISECOND << _RANDOM_BITS | entropy % (1 << _RANDOM_BITS)) % (1 << 62)


def explanation_of(reason: str) -> str:
    """Return the message that says why a model has ended, given a `Tombstone.reason`."""
    return _EXPLANATIONS.get(reason, "it was stopped")


class Tombstone(msgspec.Struct, frozen=True):
    """The record that a served model has ended for good."""

    term: ControlTerm
    reason: str = ""
    """`NAME_CONFLICT`, `REVOKED`, or "" if the model was stopped."""
    name: str = ""
    """The model's name, or "" if this node was not in its controller group."""
    is_own: bool = False
    """Whether the model was served from this node."""

    @property
    def message(self) -> ControlState:
        """The message that passes the tombstone on. It asks for no reply."""
        return ControlState(self.term, is_reply=True, reason=self.reason or None)


class Tombstones:
    """The tombstones that one node knows, by model id."""

    def __init__(self) -> None:
        self._by_model: dict[int, Tombstone] = {}
        self.is_saved = True
        """Whether the disk has all tombstones. The caller sets it after storing `all`."""

    @property
    def all(self) -> list[Tombstone]:
        """The tombstones, oldest first."""
        return list(self._by_model.values())

    @property
    def names(self) -> set[str]:
        """The lowercase names of the ended models in whose controller groups this node was."""
        return {each.name.lower() for each in self._by_model.values() if each.name}

    def restore(self, saved: Iterable[Tombstone]) -> None:
        """Load the tombstones that were stored before a restart."""
        self._by_model = {each.term.model: each for each in saved}

    def get(self, model: int) -> Tombstone | None:
        return self._by_model.get(model)

    def latest_named(self, name: str) -> Tombstone | None:
        """Return the tombstone of the last model of this name to end, ignoring case."""
        latest_first = reversed(self._by_model.values())
        return next((each for each in latest_first if each.name.lower() == name.lower()), None)

    def explain(self, name: str, error: NotFound) -> NotFound:
        """Return the error for an unknown model, with the reason if the model was cancelled."""
        tombstone = self.latest_named(name) if name else None
        if tombstone is None or not tombstone.reason:
            return error
        return NotFound(error.code, f"{name} is not served: {explanation_of(tombstone.reason)}")

    def add(self, tombstone: Tombstone) -> bool:
        """Record a tombstone, and return whether it is the model's first."""
        if tombstone.term.model in self._by_model:
            return False
        self._by_model[tombstone.term.model] = tombstone
        if len(self._by_model) > TOMBSTONES_MAX:
            del self._by_model[next(iter(self._by_model))]
        self.is_saved = False
        return True
