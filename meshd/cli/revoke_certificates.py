"""The part of `meshd operator revoke` that revokes certificates.

The operator's folder may be an old copy, so the command first asks the daemon which certificates
and revocations the mesh has, and merges them with those of the folder.
"""

import shlex
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshd.base.names import some_names
from meshd.cli.delivery import signed_in
from meshd.cli.operator import node_in, publish_records
from meshd.client.connection import Client
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial
from meshd.host.adapters.address import in_base58
from meshd.host.adapters.certificate_authority import CertificateAuthority, SignedRevocations
from meshd.host.adapters.key_rollover import keys_of
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.certificate import CertificateRevocation, decode_certificate
from protocols.errors import InputError, MeshError
from protocols.features import OLDEST_PEER, OLDEST_PEER_RELEASE, V12


@dataclass(frozen=True, slots=True)
class _MeshView:
    """A daemon's knowledge of one operator's certificates."""

    known: KnownRevocations
    certificates: list[dict[str, Any]]
    """The `NodeCertificate` of each of the operator's nodes, as JSON."""


@dataclass(frozen=True, slots=True)
class _Loss:
    """The consequences of revoking a member of the mesh."""

    text: str
    is_grave: bool
    """Whether it goes beyond a node that `meshd operator sign` can readmit."""


def revoke_certificates(
    folder: Path, text: str, home: Path | None, json: bool, *, is_confirmed: bool
) -> None:
    """Revoke the certificates that a serial number, a node's id or its address names.

    Raises:
        InputError: "not-confirmed" if the revocation needs a confirmation that is not given.
    """
    which = in_base58(text) if text.isalnum() else node_in([text])
    published = True
    with CertificateAuthority.locked(folder) as authority:
        try:
            client = Client(home)
            signed, services = _revoke_in_mesh(client, authority, which, is_confirmed)
        except MeshError as error:
            if error.code != "no-daemon":
                raise
            signed = authority.revoke(which)
            services = []
            published = False
    if json:
        rows = [{"serial": each.serial, "node": each.node} for each in signed.matching]
        print_json({"revoked": rows, "told": published, "services": services})
        return
    for each in signed.matching:
        print_status(f"revoked: serial {each.serial} of {each.node}")
    if published:
        print_status("published: gossip brings it to every node")
    else:
        print_status(
            "NOT PUBLISHED: no daemon runs here; run this again with --home of a daemon of the mesh"
        )


def _revoke_in_mesh(
    client: Client, authority: CertificateAuthority, which: str, is_confirmed: bool
) -> tuple[SignedRevocations, list[str]]:
    """Sign and publish the revocations, and warn of the nodes that may not enforce them.

    Returns:
        The revocations, and the services that they end.
    """
    nodes = client.get("/v1/nodes")
    view = _ask(client, authority)
    shown = [CertificateRevocation(row["node"], row["serial"]) for row in view.certificates]
    # A certificate that is still on its way would otherwise readmit the node.
    coming = map(decode_certificate, signed_in(view.certificates))
    shown += [CertificateRevocation(each.node, each.serial) for each in coming]
    matching = authority.matching(which, shown)
    # The folder's other revocations are published too, and some may be news to the mesh.
    ending = {*matching, *(each.revocation for each in authority.book.certificates if each.revoked)}
    valid = (row for row in view.certificates if not row["revoked"])
    losing = {r["node"] for r in valid if CertificateRevocation(r["node"], r["serial"]) in ending}
    asked = sorted(losing | {each.node for each in matching if each.node})
    found = {node: _dependents(client, node) for node in asked}  # A revoked node cannot be asked.
    services = [service for each in found.values() for service in each.get("services", ())]
    for service in services:
        print_warning(_describe_end(service))
    losses = [_loss(row, found[row["node"]]) for row in nodes if row["node"] in losing]
    _confirm([each for each in losses if each], is_confirmed)
    signed = authority.revoke(which, view.known, shown)
    publish_records(client, signed.statements)
    _warn_of_cut_off(client, nodes)
    _warn_of_old_nodes(signed, nodes)
    return signed, services


def _dependents(client: Client, node: str) -> dict[str, list[str]]:
    """Return a node's `DependentServices`, as JSON. No failure here prevents the revocation."""
    try:
        found: dict[str, list[str]] = client.get(f"/v1/certificates/{node}/services")
    except MeshError as error:
        print_warning(
            f"this daemon cannot name the services that the revocation ends: {error.message}"
        )
        return {}
    for warning in found["warnings"]:
        print_warning(warning)
    return found


def _loss(member: dict[str, Any], dependents: dict[str, list[str]]) -> _Loss | None:
    """Describe what revoking a member cuts off, or return None if it is lost already."""
    name = member["name"]
    behind = some_names(dependents["cut_off"]) if dependents.get("cut_off") else ""
    if member["me"]:
        lost = f"loses its links to {behind}" if behind else "can link to no node"
        text = f"{name} is this daemon's own node: it {lost}, and all work started there ends"
        return _Loss(text, is_grave=True)
    too_old = "" if V12 in member["features"] else ", and too old to be readmitted over the mesh"
    if behind:
        return _Loss(f"{name} is the only path to {behind}{too_old}", is_grave=True)
    if member["state"] in ("gone", "left"):
        return None
    text = f"{name} is {'in contact' if member['state'] == 'alive' else 'a member of the mesh'}"
    if too_old:
        return _Loss(text + too_old, is_grave=True)
    return _Loss(f"{text}; to readmit it: meshd operator sign {member['node']}", is_grave=False)


def _confirm(losses: list[_Loss], is_confirmed: bool) -> None:
    """Name the losses, and ask a user at a terminal. A script may cause only those not grave.

    Raises:
        InputError: "not-confirmed" if the revocation must not go on.
    """
    for loss in losses:
        print_warning(loss.text)
    if is_confirmed or not losses:
        return
    if sys.stdin.isatty() and sys.stderr.isatty():
        print_status("Revoke it? [y/N]")
        is_confirmed = sys.stdin.readline().strip().lower() in ("y", "yes")
    else:
        is_confirmed = not any(loss.is_grave for loss in losses)
    if not is_confirmed:
        raise InputError("not-confirmed", "nothing was revoked; to go ahead, add --yes")


def _describe_end(service: str) -> str:
    """Say that a revocation ends a service, and how to resume it."""
    name, _, tag = service.partition("@")
    save = f"`meshd service state {shlex.quote(service)} -o saved`"
    if not tag:
        save += " on the revoked node, which has the only copy"
    return (
        f"the service {name} ends, because the revoked node has started it. To resume it, run "
        f"{save}, and then `meshd service run {name} --state saved` with its options and program"
    )


def _ask(client: Client, authority: CertificateAuthority) -> _MeshView:
    operator = authority.id
    keys = keys_of(authority).of(operator)
    listing = client.get("/v1/certificates")
    certificates = [row for row in listing["certificates"] if row["operator"] in keys]
    if found := listing["revocations"].get(operator):
        entries = frozenset(map(RevokedSerial, found["serials"], found["holders"]))
        return _MeshView(KnownRevocations(entries, found["sequence"]), certificates)
    entries = frozenset(map(RevokedSerial, listing["revoked"].get(operator, ())))
    return _MeshView(KnownRevocations(entries), certificates)


def _warn_of_cut_off(client: Client, nodes_before: list[dict[str, Any]]) -> None:
    """Warn of the nodes that the revocation cannot reach.

    The daemon closes its link to a revoked node at once, so a node that lies only behind that one
    goes on trusting it. Revoked nodes themselves are no longer listed.
    """
    before = {row["node"] for row in nodes_before if row["reachable"]}
    rows = client.get("/v1/nodes")
    if cut_off := [row["name"] for row in rows if row["node"] in before and not row["reachable"]]:
        print_warning(
            f"the only path to {some_names(cut_off)} led through a revoked node, which "
            "may still be trusted there; give that part of the mesh another link with "
            "`meshd connect`, or run this command again at one of its daemons"
        )


def _warn_of_old_nodes(signed: SignedRevocations, nodes: list[dict[str, Any]]) -> None:
    """Warn of the nodes that are too old, since they still link and may admit a revoked node."""
    revoked = {each.node for each in signed.matching}
    remaining = (row for row in nodes if row["node"] not in revoked and row["state"] != "left")
    outdated = [row["name"] for row in remaining if OLDEST_PEER not in row["features"]]
    if outdated:
        risk = f"nodes older than {OLDEST_PEER_RELEASE} may still admit a revoked node"
        print_warning(f"{risk}; upgrade {some_names(outdated)}")
