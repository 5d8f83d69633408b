"""Whom one daemon trusts: read from its configuration, checked before it starts, and shown."""

from __future__ import annotations

from pathlib import Path

from meshd.adapters.address import validate_address
from meshd.adapters.trust_files import CERTIFICATE, read_trust
from meshd.api.auth import AccessRequest, Capability, Permission
from meshd.api.schema import CertificateInfo, OperatorInfo, TrustStatus
from meshd.config import Config
from meshd.daemon.context import DaemonContext
from meshd.daemon.planner import PlanSource
from meshd.sky.timescale import format_time
from meshd.trust.certificates import invalid_reason, verify_certificate
from meshd.trust.policy import TrustPolicy
from meshd.trust.trust import Trust
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import InputError, MeshError, ProtocolError
from protocols.record import Verifier
from protocols.types import Instant, NodeId


def read_trust_policy(config: Config, home: Path) -> TrustPolicy:
    """Raises InputError "bad-trust", "bad-certificate" or "unreadable-file"."""
    own = Path(config.certificate).expanduser() if config.certificate else home / CERTIFICATE
    return read_trust(config.trust, own if config.certificate or own.exists() else None)


def check_policy(
    policy: TrustPolicy, me: NodeId, site: str, verifier: Verifier, now: Instant
) -> None:
    """Raises MeshError, saying what to do, when no other node would believe this one."""
    if policy.open:
        return
    how = f"ask an operator for: meshd operator sign {me}" + (f" --site {site!r}" if site else "")
    try:
        certificate = verify_certificate(policy.certificate, me, policy, verifier)
    except ProtocolError as error:
        raise MeshError(error.code, f"{error.message}; {how}") from None
    if code := invalid_reason(certificate, now, {}):
        raise MeshError(code, f"the certificate of this node {_span(certificate)}; {how}")
    if certificate.site != site:
        message = f"this node is certified as {certificate.site!r}, not as {site!r}; {how}"
        raise MeshError("site-mismatch", message)


def check_satellite_owners(policy: TrustPolicy, plan_source: PlanSource | None) -> None:
    """Raises InputError "bad-trust" where two operators claim one satellite of the sky."""
    if plan_source is None or len(policy.operators) < 2:
        return
    for name in plan_source.sky.names:
        claims = [operator.name for operator in policy.operators if operator.flies(name)]
        if len(claims) > 1:
            message = f"{' and '.join(claims)} both claim to fly {name}; name the satellites of "
            raise InputError("bad-trust", message + 'each in its operator.toml, as ["ONE-*"]')


def bootstrap_of(config: Config) -> tuple[tuple[NodeId, str], ...]:
    """Raises InputError "bad-address" or "address-without-id"."""
    return tuple(validate_address(address) for address in config.bootstrap)


def read_capability(context: DaemonContext, token: str) -> Capability:
    """A capability of an operator trusted here. Raises the codes of `Capability.read`."""
    operators = tuple(operator.id for operator in context.node.trust.policy.operators)
    return Capability.read(token, operators)


def check_api_access(context: DaemonContext, token: str, operation: Permission) -> None:
    """Raises the codes of `Capability` unless one permits this use of the control API."""
    request = AccessRequest(operation, NodeId(""))
    read_capability(context, token).check(request, 0, context.clock.now())


def trust_status(trust: Trust) -> TrustStatus:
    """Whom a node trusts, and what it is certified as."""
    policy = trust.policy
    shown = None
    if policy.certificate is not None:
        certificate = decode_certificate(policy.certificate)
        shown = CertificateInfo(
            operator=certificate.operator,
            serial=certificate.serial,
            site=certificate.site,
            roles=list(certificate.roles),
            not_before=format_time(certificate.not_before),
            not_after=format_time(certificate.not_after),
        )
    return TrustStatus(
        open=policy.open,
        operators=[
            OperatorInfo(operator.id, operator.name, list(operator.satellites))
            for operator in policy.operators
        ],
        allow=list(policy.allow),
        certificate=shown,
        revoked={operator: list(serials) for operator, serials in trust.revoked.items()},
    )


def _span(certificate: Certificate) -> str:
    begin = format_time(certificate.not_before)
    end = format_time(certificate.not_after)
    return f"holds from {begin} until {end}"
