"""The command `meshd operator sign`, which issues a certificate and delivers it over the mesh."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.cli.delivery import (
    PATH,
    Row,
    Wait,
    await_answers,
    hand_over,
    publish_offers,
    signed_in,
    takes_offers,
)
from meshd.cli.operator import At, Folder, Lifetime, Roles, folder_of, node_in, terms_of
from meshd.cli.out_option import is_stdout
from meshd.cli.output import Home, Json, print_fields
from meshd.cli.revoke import find_node
from meshd.client.connection import Client
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import print_bytes, print_json, print_status, print_warning
from protocols.certificate import SignedCertificate, decode_certificate, holder_of
from protocols.errors import InputError, MeshError
from protocols.features import V12
from protocols.types import Duration, NodeId

if TYPE_CHECKING:
    from meshd.host.adapters.certificate_authority import CertificateAuthority, IssuedCertificate

Node: TypeAlias = Annotated[
    list[str],
    Argument(
        metavar="NODE",
        help="Id or address of the node to certify, or everything that `meshd id` prints on "
        "that node. A dash reads it from standard input. A node that the operator has certified "
        "before also goes by its name or site.",
    ),
]
NewSite: TypeAlias = Annotated[
    str | None,
    Option(
        "--site",
        help="Satellite or ground station that the node is certified to be. Default: the node's "
        "present site if the certificate is delivered, or else none.",
    ),
]
NoDeliver: TypeAlias = Annotated[
    bool, Option("--no-deliver", help="Only write the file, even if a daemon runs.")
]
CertificateFile: TypeAlias = Annotated[
    str | None,
    Option(
        "--out",
        "-o",
        help="File to write the certificate to, or - for stdout. Default: NODE.cert, named "
        "after the node's id.",
    ),
]

_ADVICE = {
    "site-mismatch": "the node can move only to a site that its constellation has",
    "certificate-mismatch": "the node has a later certificate or one of another operator, or it "
    "must be upgraded first",
}
"""The explanation of each code with which an authentic certificate can be refused."""


@dataclass(frozen=True, slots=True)
class _Mesh:
    """A daemon that trusts the operator, with its listings of certificates and of members."""

    client: Client
    listing: Mapping[str, Any]
    members: list[dict[str, Any]]

    def row(self, node: NodeId) -> Row | None:
        return next((row for row in self.listing["certificates"] if row["node"] == node), None)


def sign(
    words: Node,
    operator: Folder = None,
    site: NewSite = None,
    role: Roles = None,
    lifetime: Lifetime = None,
    at: At = None,
    out: CertificateFile = None,
    no_deliver: NoDeliver = False,
    wait: Wait = "5s",
    home: Home = None,
    json: Json = False,
) -> None:
    """Issue a certificate for a node, and deliver it if a daemon of the mesh runs at --home.

    The certificate states that the node belongs to the operator and, with --site, which satellite
    or ground station it is. Delivery readmits a revoked node, or changes a node's site or roles,
    without a command on that node. A new node needs the file.

    Example: meshd operator sign 12D3KooW... --site iridium-1-1 --lifetime 90d
    """
    from meshd.base.units import parse_duration
    from meshd.host.adapters.certificate_authority import CertificateAuthority
    from meshd.host.adapters.trust_files import certificate_text

    node = _node(words, folder_of(operator, home), home)
    wait_ns = parse_duration(wait)
    path = None if is_stdout(out, json=json) else Path(f"{node}.cert" if out is None else out)
    with CertificateAuthority.locked(folder_of(operator, home)) as authority:
        mesh = None if no_deliver else _ask(home, authority.id)
        before = _present(mesh, authority, node, site) if mesh else None
        site = (before.site if before else "") if site is None else site
        sealed, issued = authority.certify(node, site, *terms_of(authority, role, at, lifetime))
        if path is None:
            print_bytes(certificate_text(sealed).encode())
        else:
            write_file(path, [certificate_text(sealed).encode()])
        delivery = _deliver(mesh, authority, sealed, before, wait_ns) if mesh else None
    if before and (lost := sorted({*before.roles} - {*issued.roles})):
        print_warning(f"the new certificate lacks the role {', '.join(lost)}; keep it with --role")
    _report(issued, path, delivery, json)


def _node(words: list[str], folder: Path, home: Path | None) -> NodeId:
    """Return the node that an id or an address names, or else a certified node's name or site."""
    try:
        return node_in(words)
    except InputError:
        if (node := find_node(folder, " ".join(words), home, "signed")) is None:
            raise
        return NodeId(node)


def _ask(home: Path | None, operator: NodeId) -> _Mesh | None:
    """Return the daemon that is to deliver a certificate. No failure here prevents the signing."""
    try:
        client = Client(home)
        listing = client.get(PATH)
        if operator not in listing["operators"]:
            return None
        if not takes_offers(listing):
            raise MeshError("version-mismatch", "this daemon must be upgraded first")
        return _Mesh(client, listing, client.get("/v1/nodes"))
    except MeshError as error:
        if error.code != "no-daemon":
            print_warning(f"the certificate is not delivered: {error.message}")
        return None


def _present(
    mesh: _Mesh, authority: CertificateAuthority, node: NodeId, site: str | None
) -> IssuedCertificate | None:
    """Return the certificate that a node shows or else its latest, if the operator has signed one.

    Raises:
        InputError: "usage" if no site is given, and only the daemon's word vouches for the node's.
    """
    row = mesh.row(node)
    authority.merge(signed_in([row] if row else []))
    issued = [each for each in authority.book.certificates if each.node == node]
    shown = [each for each in issued if row and each.serial == row["serial"]]
    if row and row["site"] and site is None and not issued:
        message = f"the operator's folder lacks the certificate of {row['name']}, and so its site"
        raise InputError("usage", f"{message}; to keep it, add --site {shlex.quote(row['site'])}")
    return (shown or issued)[-1] if issued else None


def _deliver(
    mesh: _Mesh,
    authority: CertificateAuthority,
    sealed: SignedCertificate,
    before: IssuedCertificate | None,
    wait_ns: Duration,
) -> dict[str, str] | None:
    """Deliver a certificate, and return the state and code of that, or None for a new node."""
    node = decode_certificate(sealed).node
    row = mesh.row(node)
    revoked = mesh.listing["revocations"].get(authority.id, {}).get("holders", ())
    is_member = any(each["node"] == node for each in mesh.members)
    try:
        hand_over(mesh.client, [sealed])
        if not (before or row or holder_of(node) in revoked):
            return None  # It may still be a member that only another copy of the folder knows.
        if not is_member:
            publish_offers(mesh.client, authority, [sealed], mesh.listing)
        _warn_of_old_nodes(mesh, node if is_member else None)
        (row,) = await_answers(mesh.client, {node}, wait_ns)
    except MeshError as error:
        print_warning(f"the certificate is not delivered: {_ADVICE.get(error.code, error.message)}")
        return {"state": "refused", "code": error.code}
    if code := row["renewal"]["code"]:
        print_warning(f"{row['name']} has refused the certificate: {_ADVICE.get(code, code)}")
    state = row["renewal"]["state"]
    return {"state": "delivered" if state == "renewed" else state, "code": code}


def _warn_of_old_nodes(mesh: _Mesh, member: NodeId | None) -> None:
    """Name the member that cannot install a certificate, or else all that cannot pass one on."""
    old = (row for row in mesh.members if V12 not in row["features"] and row["state"] != "left")
    if names := [row["name"] for row in old if member in (None, row["node"])]:
        limit = "install only renewals" if member else "pass no certificate to a node they refuse"
        print_warning(f"nodes of earlier releases {limit}; upgrade {some_names(names)}")


def _report(
    issued: IssuedCertificate, path: Path | None, delivery: Mapping[str, str] | None, json: bool
) -> None:
    from meshd.orbits.sky.timescale import format_time

    until = format_time(issued.not_after)
    facts = {"node": issued.node, "serial": issued.serial, "site": issued.site, "until": until}
    if json:
        print_json({**facts, "file": str(path), "delivery": delivery})
        return
    if path is None:
        print_status(f"serial {issued.serial}, valid until {until}")
    else:
        print_fields([(name, value or "none") for name, value in facts.items()])
    if delivery and delivery["state"] == "delivered":
        print_status("delivered: the node has the certificate")
        return
    if delivery and delivery["state"] == "waiting":
        print_status("waiting: the node gets it at its next contact; see: meshd operator renewals")
    elif path is not None:
        print_status(
            f"on the node: meshd up --certificate {shlex.quote(str(path))}, "
            "or copy the file to node.cert in its home"
        )
