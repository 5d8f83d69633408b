"""The part of `meshd operator revoke` that revokes certificates.

The operator's folder may be an old copy, so the command first asks the daemon which certificates
and revocations the mesh has, and merges them with those of the folder.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshd.base.names import some_names
from meshd.cli.operator import node_in, publish_records
from meshd.client.connection import Client
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial
from meshd.host.adapters.address import in_base58
from meshd.host.adapters.certificate_authority import CertificateAuthority, SignedRevocations
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.certificate import CertificateRevocation
from protocols.errors import MeshError
from protocols.features import OLDEST_PEER, OLDEST_PEER_RELEASE
from protocols.types import NodeId


@dataclass(frozen=True, slots=True)
class _MeshView:
    """A daemon's knowledge of one operator's certificates."""

    known: KnownRevocations
    certificates: list[dict[str, Any]]
    """The `NodeCertificate` of each of the operator's nodes, as JSON."""


def revoke_certificates(folder: Path, text: str, home: Path | None, json: bool) -> None:
    """Revoke the certificates that a serial number, a node's id or its address names."""
    which = in_base58(text) if text.isalnum() else node_in([text])
    published = True
    with CertificateAuthority.locked(folder) as authority:
        try:
            client = Client(home)
            signed, services = _revoke_in_mesh(client, authority, which)
        except MeshError as error:
            if error.code != "no-daemon":
                raise
            signed = authority.revoke(which)
            services = []
            published = False
    for service in services:
        print_warning(_describe_end(service))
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
    client: Client, authority: CertificateAuthority, which: str
) -> tuple[SignedRevocations, list[str]]:
    """Sign and publish the revocations, and warn of the nodes that may not enforce them.

    Returns:
        The revocations, and the services that they end.
    """
    nodes = client.get("/v1/nodes")
    view = _ask(client, authority.id)
    shown = [CertificateRevocation(row["node"], row["serial"]) for row in view.certificates]
    signed = authority.revoke(which, view.known, shown)
    services = _dependent_services(client, signed)  # A revoked node can no longer be asked.
    publish_records(client, signed.statements)
    _warn_of_cut_off(client, nodes)
    _warn_of_old_nodes(signed, nodes)
    return signed, services


def _dependent_services(client: Client, signed: SignedRevocations) -> list[str]:
    """Return the services that the nodes have started. No failure here prevents the revocation."""
    services = []
    for node in sorted({each.node for each in signed.matching if each.node}):
        try:
            found = client.get(f"/v1/certificates/{node}/services")
        except MeshError as error:
            print_warning(
                f"this daemon cannot name the services that the revocation ends: {error.message}"
            )
            continue
        services += found["services"]
        for warning in found["warnings"]:
            print_warning(warning)
    return services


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


def _ask(client: Client, operator: NodeId) -> _MeshView:
    listing = client.get("/v1/certificates")
    certificates = [row for row in listing["certificates"] if row["operator"] == operator]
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
