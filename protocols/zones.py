"""The messages by which the nodes of a lattice learn which satellites are alive and how busy.

All nodes divide the satellites alike. To divide n items into k parts means that part i begins at
item floor(n × i / k).

- Each ring is divided into ceil(slots / 385) segments, and each segment into ceil(satellites / 43)
  zones.
- The segments of each shell are divided into ceil(satellites / 12,000) districts, which are
  numbered from 0 in the order of their sites.
- A district's satellites are divided into three parts, each with one aggregator. At mission time t,
  the term of part r is floor((t + r × 20 min) / 1 h). Take the SHA-256 of the text
  "district/r/term" with decimal numbers. Its first eight bytes, as a big-endian number modulo the
  size of the part, are the aggregator's index in the part.
- A round lasts 30 s.

A lost message is not retransmitted, because the next round replaces it.
"""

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
    """Number of satellites."""
    slots: Count
    """Number of slots that the satellites offer to other nodes."""
    free: Count
    """Number of those slots that run no shard."""
    queued: Count = 0
    """Number of shards that wait for a slot."""


RunTallies: TypeAlias = Annotated[tuple[Tally, ...], Meta(min_length=1, max_length=16)]
"""The tallies of consecutive satellites within one segment: one for each zone, in order."""


class LivenessPage(msgspec.Struct, frozen=True, array_like=True):
    """One district's part of the liveness bitmap, run-length encoded.

    A district without a page counts as all alive. A page is ignored if its runs do not add up to
    the district, or if its version is over 60 s ahead.
    """

    district: District
    """The district's number, from 0."""
    version: Count
    """Mission time, in whole seconds, at which an aggregator changed the page. The highest wins."""
    runs: Annotated[tuple[RunLength, ...], Meta(max_length=RUN_MAX)]
    """The lengths of the runs of live and dead satellites in turn, beginning with live ones."""


class RollCall(msgspec.Struct, frozen=True, array_like=True, tag="roll-call"):
    """The sums so far, which a satellite passes to the next one in its segment.

    Once a round, each satellite sends this to the next one in its segment. A satellite that has no
    link to the previous one starts the roll call. The receiver adds itself and passes it on.
    """

    tallies: RunTallies
    """The sums so far, one for each zone, in order."""
    versions: Versions
    """The oldest version of each page among the satellites so far. Missing entries count as 0."""


class RollReport(msgspec.Struct, frozen=True, array_like=True, tag="roll-report"):
    """A finished roll call, which its last satellite sends to the district's aggregators.

    A satellite that has no link to the next one in its segment ends the roll call, and sends the
    report to the site address of each aggregator. The aggregator replaces the tallies that these
    overlap, keeps them for 75 s, and answers with `Pages`.
    """

    tallies: RunTallies
    """The sums of the roll call. Those outside the sender's segment are ignored."""
    versions: Versions | None = None
    """The versions of `RollCall` for the one aggregator that is to send newer pages, or None."""


class PagesWanted(msgspec.Struct, frozen=True, array_like=True, tag="pages-wanted"):
    """An aggregator's request to another for the liveness pages that are newer than its own.

    Once a round, an aggregator sends it to three others, which it chooses at random. It is answered
    with `Pages` if the receiver has newer ones.
    """

    versions: Versions
    """The version of each district's page, or 0 for none. Missing entries count as 0."""


class Pages(msgspec.Struct, frozen=True, array_like=True, tag="pages"):
    """An aggregator's answer to `RollReport` or `PagesWanted`.

    It is accepted only from an aggregator, or from the next satellite in the segment.
    """

    pages: Annotated[tuple[LivenessPage, ...], Meta(max_length=DISTRICTS_MAX)]
    """Newer pages, the most outdated first.

    An answer takes no further page once it has 8,192 run lengths.
    """
    pass_back: bool
    """Whether the receiver passes the pages on to the satellite before it in its segment."""


class TalliesWanted(msgspec.Struct, frozen=True, array_like=True, tag="tallies-wanted"):
    """Any node's request to an aggregator for the tallies of its district.

    It goes to the aggregator's site address, and is answered with `Tallies`.
    """


class Tallies(msgspec.Struct, frozen=True, array_like=True, tag="tallies"):
    """An aggregator's answer to `TalliesWanted`."""

    tallies: Annotated[tuple[Tally, ...], Meta(max_length=TALLIES_MAX)]
    """The tallies that have not expired, in the order of their sites."""
    age_ns: Nanoseconds
    """The age of the oldest of the tallies."""


ZoneMessage: TypeAlias = RollCall | RollReport | PagesWanted | Pages | TalliesWanted | Tallies
"""Any message on packet port "lattice.zone"."""
