"""A daemon's trust settings: checking them at startup, and showing them."""

import shlex
from pathlib import Path

from meshd.core.trust.certificates import invalid_reason, verify_certificate
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.daemon.api.schema import CertificateInfo, OperatorInfo, TrustStatus
from meshd.daemon.planner import PlanSource
from meshd.host.adapters.address import in_base58, validate_address
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.trust_files import CERTIFICATE
from meshd.host.config import Config
from meshd.node.requests.job_operator import trusted_operator
from meshd.orbits.sky.timescale import format_time
from protocols.certificate import Certificate, decode_certificate
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.record import Verifier
from protocols.types import MINUTE, Instant, NodeId

_CLOCK_OFFSET_NS = MINUTE
"""Offset of the mission clock from real time beyond which a certificate is signed with `--at`."""


def certificate_path(config: Config, home: Path) -> Path:
    """Return the path of the file with the node's own certificate, which may not exist."""
    return Path(config.certificate).expanduser() if config.certificate else home / CERTIFICATE


def check_policy(
    policy: TrustPolicy,
    me: NodeId,
    site: str,
    verifier: Verifier,
    now: Instant,
    *,
    any_time: bool = False,
) -> None:
    """Check that other nodes would accept this node's certificate.

    A node without an operator needs none, and an adopted node must start whatever its site.

    Args:
        any_time: Whether to accept a certificate that is not valid at `now`. A node that has run
            before must start in spite of that: its clock may be wrong, its store may hold a
            renewal, and otherwise it can receive one only while it runs.

    Raises:
        MeshError: If the certificate is missing, untrusted, not valid at `now`, or for another
            site. The message gives the command that issues a new one.
    """
    if policy.open:
        return
    how = f"ask the operator of this mesh to run: meshd operator sign {me}" + (
        f" --site {shlex.quote(site)}" if site else ""
    )
    if abs(now - MissionClock().now()) > _CLOCK_OFFSET_NS:
        how += f" --at {format_time(now)}"
    try:
        certificate = verify_certificate(policy.certificate, me, policy, verifier)
    except ProtocolError as error:
        raise MeshError(error.code, f"{error.message}; {how}") from None
    if me in policy.adopted:
        return
    if not any_time and (code := invalid_reason(certificate, now, {})):
        raise MeshError(code, f"the certificate of this node {_span(certificate)}; {how}")
    if certificate.site != site:
        message = f"this node is certified as {certificate.site!r}, not as {site!r}; {how}"
        raise MeshError("site-mismatch", message if site else f"{message} --site ''")


def check_satellite_owners(policy: TrustPolicy, plan_source: PlanSource | None) -> None:
    """Check that no satellite of the constellation is claimed by more than one operator.

    Raises:
        InputError: "bad-trust" if the name patterns of two operators match the same satellite.
    """
    if plan_source is None or len(policy.operators) < 2:
        return
    if plan_source.policy.isl == "lattice":  # owners matter only for elements, which it lacks
        return
    for name in plan_source.sky.names:
        claims = [operator.name for operator in policy.operators if operator.flies(name)]
        if len(claims) > 1 and policy.owner_of(name) is None:
            message = f"{' and '.join(claims)} both claim to fly {name}; name the satellites of "
            raise InputError("bad-trust", message + 'each in its operator.toml, as ["ONE-*"]')


def bootstrap_of(config: Config) -> tuple[tuple[NodeId, str], ...]:
    """Parse the configured bootstrap addresses into pairs of node id and address.

    Raises:
        InputError: "bad-address" or "address-without-id" if an address is invalid.
    """
    return tuple(validate_address(address) for address in config.bootstrap)


def find_operator(name: str, policy: TrustPolicy) -> NodeId:
    """Do what `trusted_operator` does, for an id in any encoding."""
    return trusted_operator(in_base58(name), policy)


def token_issuers(config: Config, policy: TrustPolicy) -> frozenset[NodeId]:
    """Return the keys of a daemon's own operator, and of those in its setting `accept_tokens`.

    Raises:
        InputError: "bad-config" if that setting names an operator that is not trusted.
    """
    try:
        issuers = {find_operator(name, policy) for name in config.accept_tokens}
    except NotFound as error:
        raise InputError("bad-config", f"--accept-tokens: {error.message}") from None
    if not policy.open and policy.certificate is not None:
        issuers.add(NodeId(decode_certificate(policy.certificate).operator))
    return frozenset(key for each in issuers for key in policy.keys.of(each))


def trust_status(trust: Trust, now: Instant) -> TrustStatus:
    """Summarise a node's trusted operators, own certificate and known revocations."""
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
            revoked=trust.has_revoked(certificate),
        )
    return TrustStatus(
        open=policy.open,
        operators=[
            OperatorInfo(
                operator.id,
                operator.name,
                list(operator.satellites),
                list(policy.keys.in_use(operator.id)),
                [key for key in policy.keys.of(operator.id) if key in policy.keys.retired],
            )
            for operator in policy.operators
        ],
        allow=list(policy.allow),
        adopted=list(policy.adopted),
        certificate=shown,
        revoked={operator: list(serials) for operator, serials in trust.revoked.items()},
        revoked_tokens=trust.revoked_tokens.unexpired(now),
    )


def _span(certificate: Certificate) -> str:
    begin = format_time(certificate.not_before)
    end = format_time(certificate.not_after)
    return f"is valid only from {begin} until {end}"
