"""Hands new certificates to a daemon for delivery, for `meshd operator sign` and `renew`."""

from __future__ import annotations

import base64
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import batched
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import msgspec

from meshd.base.options import Option
from meshd.cli.operator import publish_statements
from meshd.client.connection import Client
from protocols.certificate import CertificateOffer, SignedCertificate, decode_certificate
from protocols.types import HOUR, SECOND, Duration, Instant

if TYPE_CHECKING:
    from meshd.host.adapters.certificate_authority import CertificateAuthority

PATH = "/v1/certificates"
"""The route of the control API that lists certificates and takes new ones."""

POLL_S = 0.2
"""Interval at which a command asks the daemon whether the nodes have their certificates."""

OFFER_TTL_NS = 365 * 24 * HOUR
"""Time for which the mesh keeps a certificate for a node that it refuses."""

Row: TypeAlias = dict[str, Any]
"""A `NodeCertificate` of the control API, as JSON."""

Wait: TypeAlias = Annotated[
    str,
    Option("--wait", help="Time to wait for the nodes' answers. Delivery goes on after it."),
]


def signed_in(rows: Iterable[Row]) -> list[SignedCertificate]:
    """Return the certificates that a daemon reports, unverified. Release 0.11.0 reports none."""
    texts = (text for row in rows for text in row.get("signed", ()))
    return [msgspec.msgpack.decode(base64.b64decode(t), type=SignedCertificate) for t in texts]


def time_of(listing: Mapping[str, Any]) -> Instant:
    """Return the mission time at which a daemon has made a listing."""
    from meshd.orbits.sky.timescale import parse_time

    return parse_time(listing["now"], 0)


def takes_offers(listing: Mapping[str, Any]) -> bool:
    """Return whether the daemon that sent a listing can deliver more than a renewal."""
    return all("signed" in row for row in listing["certificates"])


def hand_over(client: Client, certificates: Sequence[SignedCertificate]) -> None:
    """Have a daemon store certificates, and retransmit each until its node has it."""
    from meshd.daemon.api.schema.certificates import RENEWALS_AT_ONCE_MAX

    for batch in batched(map(msgspec.msgpack.encode, certificates), RENEWALS_AT_ONCE_MAX):
        client.post(PATH, certificates=batch)


def publish_offers(
    client: Client,
    authority: CertificateAuthority,
    certificates: Iterable[SignedCertificate],
    listing: Mapping[str, Any],
) -> None:
    """Gossip certificates, so that any neighbour that refuses their nodes can pass them on."""
    offers = tuple(CertificateOffer(decode_certificate(each).node, each) for each in certificates)
    if takes_offers(listing):
        publish_statements(client, authority, offers, time_of(listing), OFFER_TTL_NS)


def await_answers(client: Client, nodes: Collection[str], wait_ns: Duration) -> list[Row]:
    """Return the rows of some nodes once none of them is waiting, or when the time is over."""
    until_s = time.monotonic() + wait_ns / SECOND
    while True:
        listed = client.get(PATH)["certificates"]
        rows = [row for row in listed if row["node"] in nodes and row["renewal"]]
        if time.monotonic() >= until_s or all(r["renewal"]["state"] != "waiting" for r in rows):
            return rows
        time.sleep(POLL_S)
