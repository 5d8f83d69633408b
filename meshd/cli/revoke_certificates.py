"""The part of `meshd operator revoke` that revokes certificates.

The operator's folder may be an old copy, so the command first asks the daemon which certificates
and revocations the mesh has, and merges them with those of the folder.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from meshd.base.names import some_names
from meshd.cli.operator import later_sequence, node_in, publish_records
from meshd.client.connection import Client
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial
from meshd.host.adapters.address import in_base58
from meshd.host.adapters.certificate_authority import CertificateAuthority, SignedRevocations
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols import abilities
from protocols.certificate import CertificateRevocation
from protocols.errors import MeshError, NotFound
from protocols.types import Instant, NodeId

ATTEMPTS_MAX = 3
"""Number of times that a revocation list is signed, if the daemon turns out to have a later one."""


@dataclass(frozen=True, slots=True)
class _MeshView:
    """A daemon's knowledge of one operator's certificates."""

    known: KnownRevocations
    certificates: list[dict[str, Any]]
    """The `NodeCertificate` of each of the operator's nodes, as JSON."""
    takes_statements: bool
    """False for release 0.6.0 or earlier, which loads only the revocation list."""


def revoke_certificates(
    folder: Path, text: str, now: Instant, home: Path | None, json: bool
) -> None:
    """Revoke the certificates that a serial number, a node's id or its address names."""
    which = in_base58(text) if text.isalnum() else node_in([text])
    published = True
    with CertificateAuthority.locked(folder) as authority:
        try:
            signed, services = _revoke_in_mesh(Client(home), authority, which, now)
        except MeshError as error:
            if error.code != "no-daemon":
                raise
            signed = authority.revoke(which, now)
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
    client: Client, authority: CertificateAuthority, which: str, now: Instant
) -> tuple[SignedRevocations, list[str]]:
    """Sign and publish the revocations, and warn of the nodes that may not enforce them.

    Returns:
        The revocations, and the services that they end.

    Raises:
        MeshError: "stale-revocations" if the daemon does not enforce them in the end.
    """
    nodes = client.get("/v1/nodes")
    view = _ask(client, authority.id)
    services = None
    for _ in range(ATTEMPTS_MAX):
        shown = [CertificateRevocation(row["node"], row["serial"]) for row in view.certificates]
        signed = authority.revoke(which, now, view.known, shown)
        if services is None:  # Once a node is revoked, it can no longer be asked.
            services = _dependent_services(client, signed)
        later = _publish(client, signed, view)
        view = _ask(client, authority.id)
        in_force = {entry.serial for entry in view.known.entries}
        if not later and all(each.serial in in_force for each in signed.matching):
            _warn_of_cut_off(client, nodes)
            _warn_of_earlier_releases(signed, view, nodes)
            return signed, services
        view = replace(view, known=view.known._replace(sequence=max(later, view.known.sequence)))
    message = "the revocation is NOT CONFIRMED, because the daemon has a later revocation list"
    raise MeshError("stale-revocations", f"{message}; repeat it at a daemon of 0.7.0 or later")


def _dependent_services(client: Client, signed: SignedRevocations) -> list[str]:
    """Return the services that the nodes have started. No failure here prevents the revocation."""
    services = []
    for node in sorted({each.node for each in signed.matching if each.node}):
        try:
            found = client.get(f"/v1/certificates/{node}/services")
        except MeshError as error:
            why = "it runs an earlier release" if isinstance(error, NotFound) else error.message
            print_warning(f"this daemon cannot name the services that the revocation ends: {why}")
            continue
        services += found["services"]
        for warning in found["warnings"]:
            print_warning(warning)
    return services


def _describe_end(service: str) -> str:
    """Say that a revocation ends a service, and how to resume it."""
    name, _, tag = service.partition("@")
    save = f"`meshd service state {service} -o saved`"
    if not tag:
        save += " on the revoked node, which has the only copy"
    return (
        f"the service {name} ends, because the revoked node has started it. To resume it, run "
        f"{save}, and then `meshd service run {name} --state saved` with its options and program"
    )


def _ask(client: Client, operator: NodeId) -> _MeshView:
    try:
        listing = client.get("/v1/certificates")
    except NotFound:  # Release 0.4.0 lacks that route.
        listing = client.get("/v1/status")["trust"]
    certificates = [row for row in listing.get("certificates", ()) if row["operator"] == operator]
    if found := listing.get("revocations", {}).get(operator):
        entries = frozenset(map(RevokedSerial, found["serials"], found["holders"]))
        return _MeshView(KnownRevocations(entries, found["sequence"]), certificates, True)
    entries = frozenset(map(RevokedSerial, listing["revoked"].get(operator, ())))
    return _MeshView(KnownRevocations(entries), certificates, "revocations" in listing)


def _publish(client: Client, signed: SignedRevocations, view: _MeshView) -> int:
    """Load the records at the daemon. Return the number of a list that has beaten ours, or 0."""
    statements = signed.statements if view.takes_statements else ()
    try:
        publish_records(client, [*statements, signed.listed])
    except MeshError as error:
        if later := later_sequence(error):
            return later
        raise
    return 0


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


def _warn_of_earlier_releases(
    signed: SignedRevocations, view: _MeshView, nodes: list[dict[str, Any]]
) -> None:
    """Warn where the revocation list, which is all that release 0.6.0 reads, falls short."""
    revoked = {each.node for each in signed.matching}
    serials = {each.serial for each in signed.matching}
    others = (row for row in view.certificates if row["node"] not in revoked)
    if twins := [row["name"] for row in others if row["serial"] in serials]:
        print_warning(
            f"the same serial number was also issued to {some_names(twins)}, which nodes of "
            "release 0.6.0 or earlier refuse too; replace that certificate with "
            "`meshd operator sign`"
        )
    remaining = (row for row in nodes if row["node"] not in revoked and row["state"] != "left")
    is_final = abilities.FINAL_REVOCATION.is_among
    outdated = [row["name"] for row in remaining if not is_final(row["features"])]
    if outdated and signed.unlisted:
        print_warning(
            f"the revocation list is full and omits {len(signed.unlisted):,} of the revoked "
            "certificates, which nodes of release 0.6.0 or earlier therefore ACCEPT until they "
            f"expire; upgrade {some_names(outdated)}"
        )
    if not view.takes_statements:
        print_warning(
            "this daemon runs release 0.6.0 or earlier, so an older copy of the operator's folder "
            "can undo the revocation; to make it final, run this again at an upgraded daemon"
        )
    elif outdated:
        print_warning(
            "nodes of release 0.6.0 or earlier enforce only the latest revocation list, which an "
            f"older copy of the operator's folder can replace; upgrade {some_names(outdated)}"
        )
