"""Contact volume: how long a transfer takes if it continues over as many contacts as it needs.

The volume of a contact is its rate times its duration, as in contact graph routing. A transfer is
cut into pieces, so it fills the earliest path until a contact on it ends, and then continues on
the earliest path from that instant. Relays forward each piece as soon as they have it.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, TypeAlias

from meshd.orbits.contacts.plan import Contact, ContactPlan
from meshd.routing.earliest_arrival import ArrivalHop, transmission_ns
from protocols.types import SECOND, Instant

LEGS_MAX = 4_096
"""Maximum number of paths over which a transfer is followed. A longer one has no prediction."""

PathSearch: TypeAlias = Callable[[Instant], Sequence[ArrivalHop] | None]
"""A function that returns the earliest path for a message that is ready at an instant, or None."""


class TransferLeg(NamedTuple):
    """The part of a transfer that takes one path."""

    hops: Sequence[ArrivalHop]
    """The path, with the times of the leg's first byte."""
    size_bytes: int
    arrive: Instant
    """Time at which the leg's last byte reaches the destination."""


def transfer_legs(
    plan: ContactPlan | None, search: PathSearch, source: int, at: Instant, size_bytes: int
) -> list[TransferLeg] | None:
    """Split a transfer over successive earliest paths.

    Standing links have no known rate, so they add only their delay.

    Returns:
        The legs in order of time, or None if the plan ends before the last byte can leave.
    """
    legs: list[TransferLeg] = []
    while len(legs) < LEGS_MAX and (hops := search(at)) is not None:
        contacts = list(contacts_along(plan, source, hops))
        volumes = ((_volume_bytes(hop, contact), contact.finish) for hop, contact in contacts)
        volume, at = min(volumes, default=(size_bytes, at))
        sent = min(volume, size_bytes)
        legs.append(TransferLeg(hops, sent, _last_byte_at(hops, dict(contacts), sent, at)))
        size_bytes -= sent
        if not size_bytes:
            return legs
    return None


def contacts_along(
    plan: ContactPlan | None, source: int, hops: Sequence[ArrivalHop]
) -> Iterator[tuple[ArrivalHop, Contact]]:
    """Yield each hop of a path that uses a planned contact, together with that contact."""
    for hop in hops:
        if plan is not None and not hop.standing:
            contact = plan.open_contact(source, hop.node, hop.depart)
            assert contact is not None, "a search uses only open contacts"
            yield hop, contact
        source = hop.node


def _volume_bytes(hop: ArrivalHop, contact: Contact) -> int:
    """Return the number of bytes that a contact can still carry when a hop departs."""
    return int((contact.finish - hop.depart) * contact.rate_bps / (8 * SECOND))


def _last_byte_at(
    hops: Sequence[ArrivalHop], contacts: dict[ArrivalHop, Contact], size_bytes: int, at: Instant
) -> Instant:
    """Return when the last byte arrives over a path. Over an empty path, that is at `at`."""
    last = hops[0].depart if hops else at
    for hop in hops:
        contact = contacts.get(hop)
        sending_ns = 0 if contact is None else transmission_ns(size_bytes, contact.rate_bps)
        last = max(last, hop.depart + sending_ns) + hop.arrive - hop.depart
    return last
