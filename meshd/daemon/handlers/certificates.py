"""API handlers that list the certificates of nodes, and hand renewals to the node."""

import msgspec

from meshd.core import RenewalWanted
from meshd.core.started_services import ListStartedServices, StartedServices
from meshd.core.trust.certificates import supersedes
from meshd.daemon.api.schema.certificates import (
    CertificateList,
    DependentServices,
    NodeCertificate,
    OperatorRevocations,
    RenewalInfo,
    RenewalRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.address import parse_node_id
from meshd.orbits.sky.timescale import format_time
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.errors import MALFORMED, InputError
from protocols.types import NodeId


class CertificatesApi:
    """The handlers for `/v1/certificates`."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._trust = context.node.trust
        self._renewals = context.node.renewals

    def list_certificates(self) -> CertificateList:
        """List the certificates of the known nodes, and the state of each renewal."""
        nodes = {*self._trust.certificates, *self._renewals.held, *self._trust.offers}
        rows = map(self._row, sorted(nodes))
        policy = self._trust.policy
        return CertificateList(
            now=format_time(self._context.clock.now()),
            operators=[key for each in policy.operators for key in policy.keys.of(each.id)],
            revoked={operator: list(serials) for operator, serials in self._trust.revoked.items()},
            certificates=sorted(rows, key=lambda row: row.name),
            revocations={each: self._revocations(each) for each in self._trust.revoked},
        )

    async def dependent_services(self, node: str) -> DependentServices:
        """List the services that the revocation of a node ends, or has ended.

        Raises:
            InputError: "bad-node-id" unless `node` is a node's id. The node need not be known.
        """
        context = self._context
        target = parse_node_id(node)
        found = await context.ask(ListStartedServices(target), StartedServices)
        behind = context.node.router.nodes_behind(target, context.clock.now())
        cut_off = sorted(map(context.names.name_of, behind))
        return DependentServices(list(found.services), list(found.warnings), cut_off)

    async def renew(self, request: RenewalRequest) -> CertificateList:
        """Store new certificates, which the daemon then delivers to their nodes.

        Raises:
            MeshError: "renewals-full", or the code with which any node would refuse
                one of the certificates. Those before it in the request are stored.
        """
        context = self._context
        context.check_store()
        for data in request.certificates:
            try:
                sealed = msgspec.msgpack.decode(data, type=SignedCertificate)
            except MALFORMED as error:
                message = f"a certificate cannot be read: {error}"
                raise InputError("bad-certificate", message) from None
            self._renewals.check(sealed, context.clock.now())
            await context.driver.submit(RenewalWanted(sealed))
        return self.list_certificates()

    def _revocations(self, operator: NodeId) -> OperatorRevocations:
        known = self._context.node.gossip.revocations(operator)
        entries = sorted(known.entries)
        return OperatorRevocations(
            sequence=known.sequence,
            serials=[each.serial for each in entries],
            holders=[each.holder for each in entries],
        )

    def _row(self, node: NodeId) -> NodeCertificate:
        held = self._renewals.held.get(node)
        shown = self._trust.certificates.get(node)
        signed = self._trust.replacements(node)
        certificate = shown or decode_certificate(signed[0])
        directory = self._context.node.cluster.directory
        member = directory.members.get(node)
        if member is not None and member.presence.certificate is not None:
            signed.append(member.presence.certificate)
        ends_at = shown.not_after if shown else None
        name = self._context.names.name_of(node)
        name = directory.former_names.get(node, name) if name == node else name
        renewal = None
        if held is not None:
            state, code = self._renewals.state(node)
            new = held.certificate
            renewal = RenewalInfo(state, code, format_time(new.not_after), new.serial)
            name = held.row.name if name == node else name
            is_later = shown is None or supersedes(new, shown, self._trust.policy)
            if state == "renewed" and is_later:  # The node's answer can overtake its presence.
                certificate = new
                ends_at = new.not_after
        return NodeCertificate(
            node=node,
            name=certificate.site or name if name == node else name,
            operator=certificate.operator,
            serial=certificate.serial,
            not_after=None if ends_at is None else format_time(ends_at),
            revoked=self._trust.has_revoked(certificate),
            renewable=True,
            renewal=renewal,
            site=certificate.site,
            signed=[msgspec.msgpack.encode(each) for each in dict.fromkeys(signed)],
        )
