"""The results of `meshd conjunctions`, in the form in which `--json` prints them."""

from collections.abc import Sequence

import msgspec

from meshd.base.names import fold
from meshd.orbits.sky.rules import NO_NUMBER
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from meshd.queries.conjunctions.messages import ConjunctionMessage, ObjectState
from meshd.queries.conjunctions.probability import assess
from meshd.queries.conjunctions.screening import Screening
from protocols.types import MILLISECOND, Instant


class SpaceObject(msgspec.Struct, frozen=True):
    """A satellite or a piece of debris."""

    name: str
    norad_id: int | None
    """The object's catalogue number, or None if its source gives none."""


class Conjunction(msgspec.Struct, frozen=True, omit_defaults=True):
    """A close approach between two objects. Fields with defaults come only from messages."""

    tca: str
    """The time of closest approach, in UTC."""
    first: SpaceObject
    second: SpaceObject
    miss_km: float
    relative_speed_km_s: float
    probability: float | None
    """The collision probability by Foster's method, or None if there is no covariance for it."""
    message_id: str = ""
    created: str = ""
    """The time at which the message was written, in UTC."""
    file: str = ""
    radius_m: float | None = None
    """The combined hard-body radius for which the probability was computed."""
    stated_probability: float | None = None
    """The probability that the message's originator gives."""
    warnings: tuple[str, ...] = ()
    """The reasons why the probability is missing or unreliable."""


def conjunction_of(message: ConjunctionMessage, file: str, radius_m: float) -> Conjunction:
    """Assess a conjunction data message with the given hard-body radius."""
    assessment = assess(message, radius_m)
    return Conjunction(
        tca=_format_nearest(message.at),
        first=_object_of(message.first),
        second=_object_of(message.second),
        miss_km=assessment.miss_m / 1_000,
        relative_speed_km_s=assessment.speed_m_s / 1_000,
        probability=assessment.probability,
        message_id=message.id,
        created=format_time(message.created),
        file=file,
        radius_m=radius_m,
        stated_probability=message.stated_probability,
        warnings=assessment.warnings,
    )


def conjunctions_of(screening: Screening, objects: Sequence[SpaceObject]) -> list[Conjunction]:
    """Describe the approaches that a screening of `objects` has found."""
    return [
        Conjunction(
            tca=_format_nearest(approach.at),
            first=objects[approach.first],
            second=objects[approach.second],
            miss_km=approach.miss_km,
            relative_speed_km_s=approach.speed_km_s,
            probability=None,
        )
        for approach in screening.approaches
    ]


def objects_of(sky: Sky) -> list[SpaceObject]:
    """Return a constellation's satellites in order, with the numbers that any file gives them."""
    named = [SpaceObject(each.name, each.norad_id or None) for each in sky.elements]
    numbers = {
        name: int(alias)
        for alias, name in sky.aliases.items()
        if alias.isascii() and alias.isdigit() and alias != name
    }
    tabled = sky.names[len(named) : sky.n_satellites]
    return named + [SpaceObject(name, numbers.get(name)) for name in tabled]


def find_primaries(catalogue: Sky, merged: Sky) -> list[bool]:
    """Return whether each satellite of `merged`, which has further files, is in `catalogue`.

    An ephemeris may have replaced a satellite's elements and changed its name.
    """
    keys = {_identity(each) for each in objects_of(catalogue)}
    replaced = {name for alias, name in merged.aliases.items() if alias in keys}
    objects = objects_of(merged)
    first_tabled = len(merged.elements)
    return [
        _identity(each) in keys or (index >= first_tabled and each.name in replaced)
        for index, each in enumerate(objects)
    ]


def _identity(each: SpaceObject) -> str:
    """Return an object's catalogue number, or its folded name if it has only a placeholder."""
    return fold(each.name) if each.norad_id in (None, *NO_NUMBER) else str(each.norad_id)


def _object_of(state: ObjectState) -> SpaceObject:
    is_number = state.designator.isascii() and state.designator.isdigit()
    return SpaceObject(state.name, int(state.designator) if is_number else None)


def _format_nearest(at: Instant) -> str:
    """Format an instant rounded to a millisecond, in which objects move by up to 15 m."""
    return format_time(at + MILLISECOND // 2)
