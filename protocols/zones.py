"""The messages by which the nodes of a lattice learn which satellites are alive and how busy."""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import SITE_MAX, Count, Nanoseconds

ZONE_PORT = "lattice.zone"
"""The packet port that carries the messages of this module."""

DISTRICTS_MAX = 4_096
"""Maximum number of districts whose liveness pages are exchanged."""

RUN_MAX = 16_384
"""Maximum length of a run in a liveness page, and of its list of runs. No district is as long."""

TALLIES_MAX = 6_400
"""Maximum number of tallies in one answer, which is enough if every other satellite is dead."""

District: TypeAlias = Annotated[int, Meta(ge=0, lt=DISTRICTS_MAX)]
RunLength: TypeAlias = Annotated[int, Meta(ge=0, le=RUN_MAX)]
Versions: TypeAlias = Annotated[tuple[Count, ...], Meta(max_length=DISTRICTS_MAX)]
"""The version of each district's liveness page, or 0 for none. Trailing zeros are left out."""


class Tally(msgspec.Struct, frozen=True, array_like=True):
    """The summed load of live satellites that have consecutive site numbers within one zone."""

    first: Annotated[int, Meta(ge=0, le=SITE_MAX)]
    """The site number of the first of the satellites."""
    satellites: Annotated[int, Meta(ge=1, le=64)]
    slots: Count
    """Number of slots that the satellites offer to other nodes."""
    free: Count
    """Number of those slots that run no shard."""
    queued: Count = 0
    """Number of shards that wait for a slot."""


RunTallies: TypeAlias = Annotated[tuple[Tally, ...], Meta(min_length=1, max_length=16)]
"""The tallies of consecutive satellites within one segment: one for each zone, in order."""


class LivenessPage(msgspec.Struct, frozen=True, array_like=True):
    """One district's part of the liveness bitmap, run-length encoded."""

    district: District
    version: Count
    """The mission time in whole seconds at which an aggregator last changed the page."""
    runs: Annotated[tuple[RunLength, ...], Meta(max_length=RUN_MAX)]
    """The lengths of the runs of live and dead satellites in turn, beginning with live ones."""


class RollCall(msgspec.Struct, frozen=True, array_like=True, tag="roll-call"):
    """The sums so far, which a satellite passes to the next one in its segment."""

    tallies: RunTallies
    versions: Versions
    """The oldest version of each liveness page among the satellites so far."""


class RollReport(msgspec.Struct, frozen=True, array_like=True, tag="roll-report"):
    """A finished roll call, which its last satellite sends to the district's aggregators."""

    tallies: RunTallies
    versions: Versions | None = None
    """The versions of `RollCall` for the one aggregator that is to send newer pages, or None."""


class PagesWanted(msgspec.Struct, frozen=True, array_like=True, tag="pages-wanted"):
    """An aggregator's request to another for the liveness pages that are newer than its own."""

    versions: Versions


class Pages(msgspec.Struct, frozen=True, array_like=True, tag="pages"):
    """An aggregator's answer to `RollReport` or `PagesWanted`."""

    pages: Annotated[tuple[LivenessPage, ...], Meta(max_length=DISTRICTS_MAX)]
    pass_back: bool
    """Whether the receiver passes the pages on to the satellite before it in its segment."""


class TalliesWanted(msgspec.Struct, frozen=True, array_like=True, tag="tallies-wanted"):
    """Any node's request to an aggregator for the tallies of its district."""


class Tallies(msgspec.Struct, frozen=True, array_like=True, tag="tallies"):
    """An aggregator's answer to `TalliesWanted`."""

    tallies: Annotated[tuple[Tally, ...], Meta(max_length=TALLIES_MAX)]
    age_ns: Nanoseconds
    """The age of the oldest of the tallies."""


ZoneMessage: TypeAlias = RollCall | RollReport | PagesWanted | Pages | TalliesWanted | Tallies
"""Any message on packet port "lattice.zone"."""
