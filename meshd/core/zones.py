"""The events by which a driver reads zone summaries, or supplies those that it has modelled."""

from dataclasses import dataclass

from protocols.zones import Tally


@dataclass(frozen=True, slots=True)
class ZonesWanted:
    """A request to fetch the zone summaries of some districts, unless recent ones are cached."""

    districts: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class RollCallModelled:
    """The outcome of roll calls that a simulator has computed, for an aggregator to keep."""

    tallies: tuple[Tally, ...]
