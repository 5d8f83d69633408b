"""Capabilities: access tokens that an operator issues to clients, implemented with Biscuit.

A Biscuit token (https://www.biscuitsec.org) is signed with the operator's key. Any holder can
attenuate it by adding restrictions, but nobody can remove one. It is a bearer token unless it is
bound to a client's id.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias

import biscuit_auth

from meshd.host.adapters.address import public_key_of
from protocols.errors import InputError, MeshError
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.types import MILLISECOND, SECOND, Instant, NodeId

Permission: TypeAlias = Literal["submit", "put", "read", "manage", "infer"]
"""An operation that a capability can allow.

`submit` and `put` let a libp2p client submit jobs and upload blobs. On the control API, `read`
allows GET requests, `manage` allows all other requests, and `infer` allows only the
OpenAI-compatible routes.
"""

WORK: tuple[Permission, ...] = ("submit", "put")
"""The permissions that a libp2p client needs to run jobs, which `grant` gives by default."""

TIME_MAX_NS = 200 * MILLISECOND
"""Time limit for evaluating a capability.

Evaluation takes about 1 ms. The library's default limit is also 1 ms, which would reject valid
tokens at random on a busy machine.
"""

FACTS_MAX = 256
"""Maximum number of Datalog facts that evaluating a capability may generate."""

ITERATIONS_MAX = 32
"""Maximum number of Datalog iterations that evaluating a capability may take."""

_SUNLIT_SHAPE = "(outside the Earth's shadow)"
"""The text by which a capability refers to the region `sunlit`."""

biscuits: Any = biscuit_auth
"""The `biscuit_auth` module, typed as `Any` because its stubs describe a different version."""

_ALGORITHM = biscuits.Algorithm.Ed25519
"""The signature algorithm of operator keys."""

_FAULTS: tuple[type[Exception], ...] = (
    biscuits.AuthorizationError,
    biscuits.BiscuitValidationError,
    biscuits.BiscuitSerializationError,
    biscuits.BiscuitBlockError,
    biscuits.BiscuitBuildError,
    biscuits.DataLogError,
    ValueError,
    OverflowError,
    TypeError,
)
"""The exceptions that the Biscuit library raises for a malformed or unauthorized token."""


@dataclass(frozen=True, slots=True)
class CapabilityBounds:
    """Restrictions to place on a capability. None or an empty tuple means no restriction."""

    until: Instant | None = None
    """Time at which the capability expires."""
    kinds: tuple[str, ...] = ()
    """The kinds of job that may be submitted, such as "wasm"."""
    slots: int | None = None
    """Maximum number of unfinished shards across all jobs submitted with the capability."""
    client: NodeId | None = None
    """Peer id of the only client that may use the capability."""
    regions: tuple[tuple[str, RegionSpec], ...] = ()
    """The regions, each with its name, of which a job must ask for one with no larger radius."""


@dataclass(frozen=True, slots=True)
class AccessRequest:
    """An operation that a client wants to perform, to be checked against its capability."""

    operation: Permission
    """The permission that the operation requires."""
    client: NodeId
    """The client's libp2p peer id; empty over HTTP, where clients are anonymous."""
    kind: str = ""
    """The kind of the job being submitted; empty for other operations."""
    placement: PlacementSpec | None = None
    """The placement constraints of the job being submitted; None for other operations."""


def grant(seed: bytes, bounds: CapabilityBounds, operations: tuple[Permission, ...] = WORK) -> str:
    """Create a capability and return it as a base64 token.

    Args:
        seed: The operator's Ed25519 private key, which signs the token.
        bounds: The restrictions to place on the capability.
        operations: The operations that the capability allows.
    """
    code, parameters = _checks(bounds)
    rights = "".join(f'right("{operation}");' for operation in operations)
    builder = biscuits.BiscuitBuilder(rights + code, parameters)
    key = biscuits.PrivateKey.from_bytes(seed, _ALGORITHM)
    return str(builder.build(key).to_base64())


def attenuate(token: str, operator: NodeId, bounds: CapabilityBounds) -> str:
    """Return a copy of a capability with further restrictions. No private key is needed.

    Raises:
        InputError: "bad-capability" if the token is malformed or was not signed by `operator`.
    """
    try:
        known = biscuits.Biscuit.from_base64(token, _public(operator))
        return str(known.append(biscuits.BlockBuilder(*_checks(bounds))).to_base64())
    except _FAULTS as error:
        raise InputError("bad-capability", f"this is not a valid capability: {error}") from None


@dataclass(frozen=True, slots=True)
class Capability:
    """A capability (access token) whose signature has been verified against a trusted operator."""

    name: str
    """Identifier shared by the original token and all tokens attenuated from it."""
    operator: NodeId
    """Id of the operator that signed the token."""
    _token: Any

    @property
    def id(self) -> str:
        """A short form of `name`, by which the usage ledger refers to the capability."""
        return self.name[:16]

    @classmethod
    def read(cls, token: str, operators: tuple[NodeId, ...]) -> Capability:
        """Parse a base64 token and verify that one of the given operators signed it.

        Raises:
            MeshError: "no-capability" if the token is empty, or "bad-capability" if it is malformed
                or none of the operators signed it.
        """
        if not token:
            message = "this request needs a capability (an access token) from an operator"
            raise MeshError("no-capability", message)
        for operator in operators:
            try:
                biscuit = biscuits.Biscuit.from_base64(token, _public(operator))
            except _FAULTS:
                continue
            return cls(str(biscuit.revocation_ids[0]), operator, biscuit)
        message = "this capability is not signed by an operator that this node trusts"
        raise MeshError("bad-capability", message)

    def check(self, request: AccessRequest, shards: int, now: Instant) -> None:
        """Check that the capability allows a request.

        Args:
            request: The operation that the client wants to perform.
            shards: Number of unfinished shards that the capability would have if the request were
                allowed.
            now: The current time, for the expiry check.

        Raises:
            MeshError: "capability-refused" if the permission is missing, a restriction is violated,
                or evaluation exceeds its limits.
        """
        code = (
            "operation({operation}); client({client}); kind({kind}); shards({shards}); time({now});"
            "checks_regions(true); allow if operation($o), right($o);"
        )
        parameters = {
            "operation": request.operation,
            "client": request.client,
            "kind": request.kind,
            "shards": shards,
            "now": _date(now),
        }
        try:
            builder = biscuits.AuthorizerBuilder(code, parameters)
            for shape, radius_m in _regions_of(request.placement):
                region = {"shape": shape, "radius_m": radius_m}
                builder.add_code("region({shape}, {radius_m});", region)
            limits = builder.limits()
            limits.max_time = timedelta(seconds=TIME_MAX_NS / SECOND)
            limits.max_facts = FACTS_MAX
            limits.max_iterations = ITERATIONS_MAX
            builder.set_limits(limits)
            builder.build(self._token).authorize()
        except _FAULTS as error:
            message = f"the capability does not allow this: {error}"
            if "checks_regions" in message:
                message += "; a job must ask for one of these regions, with no larger radius"
            raise MeshError("capability-refused", message) from None


def _public(operator: NodeId) -> Any:
    return biscuits.PublicKey.from_bytes(public_key_of(operator), _ALGORITHM)


def _checks(bounds: CapabilityBounds) -> tuple[str, dict[str, Any]]:
    """Translate restrictions into Datalog checks and their parameters.

    Blob uploads are exempt from the restrictions on job kinds, slots and regions. A check fails if
    the daemon does not supply its facts, so a release that predates it refuses the token.
    """
    code = ""
    parameters = dict[str, Any]()
    if bounds.until is not None:
        code += "check if time($t), $t < {until};"
        parameters["until"] = _date(bounds.until)
    if bounds.kinds:
        code += 'check if operation("put") or kind($k), {kinds}.contains($k);'
        parameters["kinds"] = set(bounds.kinds)
    if bounds.slots is not None:
        code += 'check if operation("put") or shards($n), $n <= {slots};'
        parameters["slots"] = bounds.slots
    if bounds.client is not None:
        code += "check if client({client});"
        parameters["client"] = str(bounds.client)
    if bounds.regions:
        code += 'check if checks_regions(true), operation("put")'
        for number, (name, region) in enumerate(bounds.regions):
            # The name is there for people who read the token or a refusal.
            code += f" or region($shape, $radius_m), {{region{number}}}.ends_with($shape), "
            code += f"$radius_m <= {{radius{number}}}"
            shape, radius_m = _shape_of(region)
            parameters |= {f"region{number}": f"{name} {shape}", f"radius{number}": radius_m}
        code += ";"
    return code, parameters


def _regions_of(placement: PlacementSpec | None) -> list[tuple[str, int]]:
    """Return the shape and radius of each fixed region to which a job is confined."""
    if placement is None:
        return []
    regions = [(_SUNLIT_SHAPE, 0)] if placement.sunlit else []
    region = placement.region
    if region is not None and not region.sky and not region.speed_km_h:
        regions.append(_shape_of(region))
    return regions


def _shape_of(region: RegionSpec) -> tuple[str, int]:
    """Return a text that identifies a fixed region's outline or centre, and its radius in metres.

    The name of an area is left out, because a client can give any name to any outline.
    """
    radius_m = round(region.radius_km * 1_000)
    if not region.area:
        return f"(around {region.latitude_deg:.5f},{region.longitude_deg % 360:.5f})", radius_m
    if region.area.sunlit:
        return _SUNLIT_SHAPE, 0
    digest = hashlib.blake2b(region.area.outline.encode(), digest_size=16).hexdigest()
    return f"(outline {digest})", radius_m


def _date(at: Instant) -> datetime:
    """Convert an instant to a datetime in whole seconds, the resolution of Biscuit dates."""
    return datetime.fromtimestamp(at // SECOND, UTC)
