"""The `meshd operator renew` and `meshd operator renewals` commands."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import click

from meshd.base.names import fold, not_found
from meshd.base.options import Argument, Option
from meshd.cli.delivery import (
    PATH,
    Row,
    Wait,
    await_answers,
    hand_over,
    publish_offers,
    signed_in,
    time_of,
)
from meshd.cli.operator import At, Folder, folder_of, validity
from meshd.cli.output import Columns, Home, Json, print_records
from meshd.client.connection import Client
from meshd.host.adapters.address import in_base58
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.bounds import NANOSECONDS_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import Duration, Instant

if TYPE_CHECKING:
    from meshd.host.adapters.certificate_authority import CertificateAuthority, IssuedCertificate

Nodes: TypeAlias = Annotated[
    list[str] | None,
    Argument(metavar="[NODE]...", help="Names, sites or ids of the nodes to renew."),
]
All: TypeAlias = Annotated[
    bool, Option("--all", help="Renew every node whose certificate is still valid.")
]
Expiring: TypeAlias = Annotated[
    str | None,
    Option(
        "--expiring", help="Renew every node whose certificate ends within this time, such as 30d."
    ),
]
NewLifetime: TypeAlias = Annotated[
    str | None,
    Option(
        "--lifetime",
        help="Lifetime of the renewals from now, such as 90d; at most 3650d. Default: that of "
        "each node's last certificate.",
    ),
]

_COLUMNS: Columns = {
    "NAME": "name",
    "SERIAL": "serial",
    "UNTIL": lambda row: "revoked" if row["revoked"] else row["not_after"] or "-",
    "RENEWAL": lambda row: _state_text(row["renewal"]),
    "NODE": "node",
}
"""The columns of a table of certificates."""


@dataclass(frozen=True, slots=True)
class _Target:
    """A node of the operator, with the certificate that a renewal would extend."""

    issued: IssuedCertificate
    name: str
    ends_at: Instant
    """The end of the certificate that the node has, or else of the last one that was signed."""
    is_seen: bool
    """Whether the daemon has seen the node's certificate."""
    is_revoked: bool


def renew(
    nodes: Nodes = None,
    every: All = False,
    expiring: Expiring = None,
    lifetime: NewLifetime = None,
    wait: Wait = "5s",
    operator: Folder = None,
    at: At = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Renew the certificates of nodes over the mesh.

    The daemon at --home keeps each renewal until its node has it, across gaps and restarts. The
    node needs no restart. A renewal keeps the site, roles and serial number. An expired
    certificate is renewed only if you name its node, and a revoked one never; readmit that
    node with `meshd operator sign`.

    Example: meshd operator renew iridium-1-1 --operator acme

    Example: meshd operator renew --expiring 30d --lifetime 365d
    """
    from meshd.base.units import parse_duration
    from meshd.host.adapters.certificate_authority import CertificateAuthority

    if bool(nodes) + every + (expiring is not None) != 1:
        raise InputError("usage", "name the nodes to renew, or give either --all or --expiring")
    wait_ns = parse_duration(wait)
    within_ns = None if expiring is None else parse_duration(expiring)
    chosen_ns = None if lifetime is None else validity(at, lifetime)[1]
    client = Client(home)
    listing = client.get(PATH)
    now = time_of(listing)
    begin, _ = validity(at, "1s")
    with CertificateAuthority.locked(folder_of(operator, home)) as authority:
        authority.merge(signed_in(listing["certificates"]))
        known = _targets(authority, listing)
        targets = [_find(name, known, listing) for name in nodes or ()]
        targets = targets or _select(known, now, within_ns)
        lifetimes = {each.issued.serial: _lifetime(each, chosen_ns, begin, now) for each in targets}
        renewed = authority.renew(lifetimes, begin)
        hand_over(client, renewed)
        by_serial = dict(zip(lifetimes, renewed, strict=True))
        late = [by_serial[each.issued.serial] for each in targets if each.ends_at <= now]
        publish_offers(client, authority, late, listing)
    report_renewals(await_answers(client, {each.issued.node for each in targets}, wait_ns), json)


def renewals(home: Home = None, json: Json = False) -> None:
    """List when the nodes' certificates end, and the state of their renewals.

    Only the daemon that was given a renewal knows that it is waiting.

    Example: meshd operator renewals
    """
    rows = Client(home).get(PATH)["certificates"]
    if json:
        print_json({"certificates": rows})
    else:
        print_records(rows, _COLUMNS, "this daemon has no operator, so it knows no certificates")


def _targets(authority: CertificateAuthority, listing: Mapping[str, Any]) -> list[_Target]:
    """Return each node of an operator, with the certificate that it shows or else its latest.

    A certificate that is on its way to a node takes the place of the one that the node shows.

    Raises:
        MeshError: "not-trusted" if the daemon does not trust the operator.
    """
    from meshd.orbits.sky.timescale import parse_time

    if authority.id not in listing["operators"]:
        message = f"this daemon does not trust the operator in {authority.folder}"
        raise MeshError("not-trusted", f"{message}; give --home of a daemon of its mesh")
    rows = {row["node"]: row for row in listing["certificates"] if row["not_after"]}
    revoked = set(listing["revoked"].get(authority.id, ()))
    targets = {}
    for issued in authority.book.certificates:
        row = rows.get(issued.node)
        renewal = row and row["renewal"]
        coming = renewal.get("serial") if renewal and renewal["state"] == "waiting" else None
        is_shown = row and (row["operator"], row["serial"]) == (authority.id, issued.serial)
        if row and coming == issued.serial and not is_shown:
            targets[issued.node] = _Target(
                issued, row["name"], issued.not_after, True, issued.revoked
            )
        elif row is None or (is_shown and issued.node not in targets):
            targets[issued.node] = _Target(
                issued,
                name=row["name"] if row else issued.site or issued.node,
                ends_at=parse_time(row["not_after"], 0) if row else issued.not_after,
                is_seen=row is not None,
                is_revoked=issued.revoked or (row["revoked"] if row else issued.serial in revoked),
            )
    return list(targets.values())


def _find(text: str, targets: Sequence[_Target], listing: Mapping[str, Any]) -> _Target:
    """Return the node with an id, name, site or id suffix. Of namesakes, revoked ones come last.

    Raises:
        MeshError: "unknown-node", "ambiguous-node", "unknown-certificate" if the node's certificate
            is not from this operator, or the reason why the node cannot be renewed.
    """
    from meshd.daemon.node_names import ID_TAIL_MIN

    def matches(node: str, *names: str) -> bool:
        is_tail = len(text) >= ID_TAIL_MIN and node.endswith(in_base58(text))
        return is_tail or fold(text) in (fold(name) for name in names if name)

    named = {row["node"] for row in listing["certificates"] if matches(row["node"], row["name"])}
    found = [t for t in targets if t.issued.node in named or matches(t.issued.node, t.issued.site)]
    found = [each for each in found if not each.is_revoked] or found[-1:]
    if len(found) > 1:
        ids = " ".join(each.issued.node for each in found)
        raise InputError(
            "ambiguous-node", f"{text!r} matches {len(found)} nodes; give an id: {ids}"
        )
    if not found and named:
        message = f"{text} shows a certificate that is not in this operator's folder"
        raise NotFound("unknown-certificate", f"{message}; give it one with meshd operator sign")
    if not found:
        raise not_found("unknown-node", "node", text, sorted(each.name for each in targets))
    if found[0].is_revoked:
        message = f"the certificate of {found[0].name} is revoked, so it cannot be renewed"
        raise MeshError("certificate-revoked", f"{message}; readmit it with meshd operator sign")
    return found[0]


def _select(targets: Sequence[_Target], now: Instant, within_ns: Duration | None) -> list[_Target]:
    """Return the nodes for --all or --expiring, and warn of those that are left out.

    An expired certificate may have been left to lapse on purpose, so it is not revived in bulk.
    """
    selected = []
    for each in targets:
        is_later = within_ns is not None and each.ends_at > now + within_ns
        if each.is_revoked or is_later or each.issued.not_after == NANOSECONDS_MAX:
            continue
        if each.ends_at <= now:
            print_warning(f"the certificate of {each.name} has expired; name it to renew it")
        else:
            selected.append(each)
    return selected


def _lifetime(
    target: _Target, chosen_ns: Duration | None, begin: Instant, now: Instant
) -> Duration:
    """Return the lifetime of a node's renewal, which is valid from `begin`.

    Args:
        chosen_ns: The time from `begin` to the end that --lifetime asks for, if it was given.
        now: The daemon's mission time.

    Raises:
        InputError: "usage" if the renewal would not be valid, or would not end later.
    """
    from meshd.orbits.sky.timescale import format_time

    if target.issued.not_after == NANOSECONDS_MAX:
        raise InputError("usage", f"the certificate of {target.name} never expires")
    lifetime_ns = chosen_ns or target.issued.not_after - target.issued.not_before
    if not begin <= now < begin + lifetime_ns:
        span = f"from {format_time(begin)} until {format_time(begin + lifetime_ns)}"
        message = (
            f"a renewal would be valid {span}, but the daemon's clock shows {format_time(now)}"
        )
        raise InputError("usage", f"{message}; check the clocks, or give --at or --lifetime")
    if target.is_seen and begin + lifetime_ns <= target.ends_at:
        message = f"the certificate of {target.name} lasts until {format_time(target.ends_at)}"
        raise InputError("usage", f"{message}, and a renewal must end later; raise --lifetime")
    return lifetime_ns


def report_renewals(rows: Sequence[Row], json: bool) -> None:
    """Print the outcome of the renewals, and exit with status 1 if a node has refused one."""
    states = {row["renewal"]["state"] for row in rows}
    if json:
        print_json({"certificates": rows})
    else:
        print_records(rows, _COLUMNS, "no certificate needs to be renewed")
        if "waiting" in states:
            print_status("the daemon delivers the rest when it can; see: meshd operator renewals")
    if "refused" in states:
        raise click.exceptions.Exit(1)


def _state_text(renewal: Mapping[str, str] | None) -> str:
    if renewal is None:
        return "-"
    return f"refused: {renewal['code']}" if renewal["code"] else renewal["state"]
