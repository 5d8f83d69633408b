"""The part of `meshd operator revoke` that revokes certificates.

The operator's folder may be an old copy, so the command first asks the daemon which certificates
and revocations the mesh has, and merges them with those of the folder.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from meshd.base.names import some_names
from meshd.cli.operator import instant_of, later_sequence, node_in, publish_records
from meshd.client.connection import Client
from meshd.core.trust.revoked_certificates import KnownRevocations, RevokedSerial
from meshd.host.adapters.address import in_base58
from meshd.host.adapters.certificate_authority import CertificateAuthority, SignedRevocations
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.certificate import CertificateRevocation
from protocols.errors import MeshError
from protocols.features import OLDEST_PEER, OLDEST_PEER_RELEASE
from protocols.types import Instant, NodeId

ATTEMPTS_MAX = 3
"""Number of times that a revocation list is signed, if the daemon turns out to have a later one."""


@dataclass(frozen=True, slots=True)
class _MeshView:
    """A daemon's knowledge of one operator's certificates."""

    known: KnownRevocations
    certificates: list[dict[str, Any]]
    """The `NodeCertificate` of each of the operator's nodes, as JSON."""


def revoke_certificates(
    folder: Path, text: str, at: str | None, home: Path | None, json: bool
) -> None:
    """Revoke the certificates that a serial number, a node's id or its address names.

    The revocation is dated by the daemon's clock, unless `at` gives a time or no daemon runs.
    """
    now = instant_of(at)
    which = in_base58(text) if text.isalnum() else node_in([text])
    published = True
    with CertificateAuthority.locked(folder) as authority:
        try:
            client = Client(home)
            now = now if at else instant_of(client.get("/v1/status")["mission_time"])
            signed, services = _revoke_in_mesh(client, authority, which, now)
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
        later = _publish(client, signed)
        view = _ask(client, authority.id)
        in_force = {entry.serial for entry in view.known.entries}
        if not later and all(each.serial in in_force for each in signed.matching):
            _warn_of_cut_off(client, nodes)
            _warn_of_earlier_releases(signed, nodes)
            return signed, services
        view = replace(view, known=view.known._replace(sequence=max(later, view.known.sequence)))
    message = "the revocation is NOT CONFIRMED, because the daemon has a later revocation list"
    raise MeshError("stale-revocations", f"{message}; run the command again")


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
    save = f"`meshd service state {service} -o saved`"
    if not tag:
        save += " on the revoked node, which has the only copy"
    return (
        f"the service {name} ends, because the revoked node has started it. To resume it, run "
        f"{save}, and then `meshd service run {name} --state saved` with its options and program"
    )


def _ask(client: Client, operator: NodeId) -> _MeshView:
    listing = client.get("/v1/certificates")
    if "revocations" not in listing:
        message = "this daemon is too old to revoke a certificate for good, so nothing was revoked"
        raise MeshError("node-too-old", f"{message}; upgrade it, or give the --home of another")
    certificates = [row for row in listing["certificates"] if row["operator"] == operator]
    if found := listing["revocations"].get(operator):
        entries = frozenset(map(RevokedSerial, found["serials"], found["holders"]))
        return _MeshView(KnownRevocations(entries, found["sequence"]), certificates)
    entries = frozenset(map(RevokedSerial, listing["revoked"].get(operator, ())))
    return _MeshView(KnownRevocations(entries), certificates)


def _publish(client: Client, signed: SignedRevocations) -> int:
    """Load the records at the daemon. Return the number of a list that has beaten ours, or 0."""
    try:
        publish_records(client, [*signed.statements, signed.listed])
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


def _warn_of_earlier_releases(signed: SignedRevocations, nodes: list[dict[str, Any]]) -> None:
    """Warn of the nodes that are too old, since they still link and may admit a revoked node."""
    revoked = {each.node for each in signed.matching}
    remaining = (row for row in nodes if row["node"] not in revoked and row["state"] != "left")
    outdated = [row["name"] for row in remaining if OLDEST_PEER not in row["features"]]
    if not outdated:
        return
    risk = "an older copy of the operator's folder can replace"
    if signed.unlisted:
        risk = f"is full and omits {len(signed.unlisted):,} of the revoked certificates"
    print_warning(
        f"nodes older than {OLDEST_PEER_RELEASE} may enforce only the latest revocation list, "
        f"which {risk}; upgrade {some_names(outdated)}"
    )
