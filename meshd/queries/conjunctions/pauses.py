"""Decides which close approaches call for a planned outage, and of which satellites."""

from collections.abc import Sequence
from typing import NamedTuple

from meshd.orbits.sky.timescale import parse_time
from meshd.queries.conjunctions.report import Conjunction, SpaceObject
from protocols.types import MINUTE, Instant

SAME_EVENT_NS = 10 * MINUTE
"""Largest difference in time between two predictions of one approach of the same two objects.

Updates move the time by seconds, while two objects in low orbits meet again after 45 minutes.
"""


class Threshold(NamedTuple):
    """The risk from which an approach calls for an outage. Exactly one of the fields is set."""

    probability: float | None = None
    miss_km: float | None = None

    def is_reached_by(self, conjunction: Conjunction) -> bool | None:
        """Return whether an approach is risky enough, or None if its probability is unknown."""
        if self.miss_km is not None:
            return conjunction.miss_km <= self.miss_km
        assert self.probability is not None
        probability = risk_of(conjunction)
        return None if probability is None else probability >= self.probability


def risk_of(conjunction: Conjunction) -> float | None:
    """Return our probability if it is reliable, or else the higher of it and the originator's."""
    if conjunction.probability is not None and not conjunction.warnings:
        return conjunction.probability
    known = (conjunction.probability, conjunction.stated_probability)
    return max((each for each in known if each is not None), default=None)


def time_of(conjunction: Conjunction) -> Instant:
    """Return the time of closest approach."""
    return parse_time(conjunction.tca)


def key_of(each: SpaceObject) -> str:
    """Return an object's catalogue number as text, or its name if it has none."""
    return each.name if each.norad_id is None else str(each.norad_id)


def superseded(conjunctions: Sequence[Conjunction]) -> set[int]:
    """Return the indices of the messages for which a newer one describes the same event.

    Of two messages that were created at the same time, the one with the higher probability counts.
    """
    newest_first = sorted(
        (index for index, each in enumerate(conjunctions) if each.created),
        key=lambda index: (conjunctions[index].created, risk_of(conjunctions[index]) or 0.0),
        reverse=True,
    )
    times: dict[frozenset[str], list[Instant]] = {}
    found = set()
    for index in newest_first:
        each = conjunctions[index]
        known = times.setdefault(frozenset(map(key_of, (each.first, each.second))), [])
        if any(abs(at - time_of(each)) <= SAME_EVENT_NS for at in known):
            found.add(index)
        else:
            known.append(time_of(each))
    return found
