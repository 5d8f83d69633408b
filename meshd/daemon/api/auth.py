"""Capabilities: access tokens that an operator issues to clients, implemented with Biscuit.

A Biscuit token (https://www.biscuitsec.org) is signed with the operator's key. Any holder can
attenuate it by adding restrictions, but nobody can remove one. It is a bearer token unless it is
bound to a client's id.
"""

import hashlib
import re
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypeAlias, get_args

import biscuit_auth
import msgspec

from meshd.base.names import base_characters
from meshd.host.adapters.address import public_key_of
from protocols.bounds import CAPABILITY_CHARS_MAX
from protocols.errors import InputError, MeshError
from protocols.jobspec import DEFAULT_PRIORITY, Kind, PlacementSpec, RegionSpec
from protocols.types import MILLISECOND, SECOND, Instant, NodeId

Permission: TypeAlias = Literal["submit", "put", "read", "manage", "infer", "work"]
"""An operation that a capability can allow.

`submit` and `put` let a libp2p client submit jobs and upload blobs. On the control API, `read`
allows GET requests, `manage` allows all other requests, and `infer` allows only the
OpenAI-compatible routes. `work` lets a user start work, and see and end only their own.
"""

WORK: tuple[Permission, ...] = ("submit", "put")
"""The permissions that a libp2p client needs to run jobs, which `grant` gives by default."""

TIME_MAX_NS = 200 * MILLISECOND
"""Limit on the CPU time for evaluating a capability.

Evaluation takes about 1 ms. The library's default limit is also 1 ms, which would reject valid
tokens at random on a busy machine.
"""

FACTS_MAX = 256
"""Maximum number of Datalog facts that evaluating a capability may generate."""

ITERATIONS_MAX = 32
"""Maximum number of Datalog iterations that evaluating a capability may take."""

_LABEL_CHARS = 64
"""Greatest length of the name of a token, including its combining marks."""

_LABEL = re.compile(r"\w([\w .@+-]*[\w.])?")
"""Pattern of the name that a token carries for people, such as a login or a mail address."""

_ID = re.compile(r"[0-9a-f]{16}")
"""Pattern of the id of a token or of a user."""

_EXPIRY = re.compile(r"^check if time\(\$t\), \$t < ([0-9T:-]{19}Z);$", re.MULTILINE)
"""Pattern of the check with which a token expires, as the Biscuit library prints it."""

_NO_WORK = 'operation("put") or starts_work(false)'
"""The Datalog condition that exempts a request from the bounds on work."""

_SUNLIT_SHAPE = "(outside the Earth's shadow)"
"""The text by which a capability refers to the region `sunlit`."""

_FAULTS = (
    biscuit_auth.AuthorizationError,
    biscuit_auth.BiscuitValidationError,
    biscuit_auth.BiscuitSerializationError,
    biscuit_auth.BiscuitBlockError,
    biscuit_auth.BiscuitBuildError,
    biscuit_auth.DataLogError,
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
    """Maximum number of slots that all unfinished work of the capability may need at one daemon."""
    client: NodeId | None = None
    """Peer id of the only client that may use the capability."""
    regions: tuple[tuple[str, RegionSpec], ...] = ()
    """The regions, each with its name, of which a job must ask for one with no larger radius."""
    priority_max: int | None = None
    """The highest priority that work may have."""

    @property
    def limits_work(self) -> bool:
        """Whether any of the restrictions concerns the work that the capability starts."""
        has_limit = self.slots is not None or self.priority_max is not None
        return has_limit or bool(self.kinds or self.regions)


@dataclass(frozen=True, slots=True)
class AccessRequest:
    """An operation that a client wants to perform, to be checked against its capability."""

    operation: Permission
    """The permission that the operation requires."""
    client: NodeId
    """The client's libp2p peer id; empty over HTTP, where clients are anonymous."""
    kind: str = ""
    """The kind of one stage of the work being started; empty if the request starts no work."""
    placement: PlacementSpec | None = None
    """The placement constraints of the job being submitted; None for other operations."""
    priority: int = DEFAULT_PRIORITY
    """The priority of the work being started."""


def grant(
    seed: bytes,
    bounds: CapabilityBounds,
    operations: tuple[Permission, ...] = WORK,
    *,
    label: str = "",
    user: str = "",
) -> str:
    """Create a capability and return it as a base64 token.

    Args:
        seed: The operator's Ed25519 private key, which signs the token.
        bounds: The restrictions to place on the capability.
        operations: The operations that the capability allows.
        label: The name that listings show for the token's user.
        user: The id of the user of an earlier token, whose work this token is to own too.

    Raises:
        InputError: "bad-bound" if a restriction cannot be enforced, or "usage" if the label or the
            user is malformed.
    """
    if label and (not _is_label(label) or _ID.fullmatch(base_characters(label))):
        form = (
            f"use up to {_LABEL_CHARS} letters, digits, spaces and . _ @ + - that do not form an id"
        )
        raise InputError("usage", f"{label!r} is not a valid name for a token: {form}")
    if user and not _ID.fullmatch(user):
        message = f"{user!r} is not the id of a user, which has 16 hexadecimal digits"
        raise InputError("usage", f"{message}; meshd operator show lists them")
    _check_enforceable(bounds, frozenset(operations))
    builder = biscuit_auth.BiscuitBuilder(*_checks(bounds))
    facts = [*(("right", each) for each in operations), ("label", label), ("user", user)]
    for predicate, value in facts:
        if value:
            builder.add_code(predicate + "({value});", {"value": value})
    return _encoded(
        builder.build(biscuit_auth.PrivateKey.from_bytes(seed, biscuit_auth.Algorithm.Ed25519))
    )


def attenuate(token: str, operator: NodeId, bounds: CapabilityBounds) -> str:
    """Return a copy of a capability with further restrictions. No private key is needed.

    Raises:
        InputError: "bad-capability" if the token is malformed or was not signed by `operator`, or
            "bad-bound" if a restriction cannot be enforced.
    """
    try:
        known = biscuit_auth.Biscuit.from_base64(token, _public(operator))
        rights = frozenset(_facts(known.block_source(0), "right"))
        _check_enforceable(bounds, rights)
        return _encoded(known.append(biscuit_auth.BlockBuilder(*_checks(bounds))))
    except _FAULTS as error:
        raise InputError("bad-capability", f"this is not a valid capability: {error}") from None


@dataclass(frozen=True, slots=True)
class Capability:
    """A capability (access token) whose signature has been verified against a trusted operator."""

    name: str
    """Identifier shared by the original token and all tokens attenuated from it."""
    operator: NodeId
    """Id of the operator that signed the token."""
    rights: frozenset[str]
    """The permissions that the operator has granted."""
    label: str
    """The name that listings show for the token's user, or "" if it has none."""
    user: str
    """The id of the token's user. It is the token's own id, unless it succeeds another token."""
    _token: biscuit_auth.Biscuit = field(repr=False)

    @property
    def id(self) -> str:
        """A short form of `name`, by which the usage ledger refers to the capability."""
        return self.name[:16]

    @property
    def until(self) -> Instant | None:
        """The time at which this copy of the token expires, or None if it never does."""
        return _expiry(self._source)

    @property
    def issued_until(self) -> Instant | None:
        """The time at which the original token expires, and so all copies, or None for never."""
        return _expiry(self._token.block_source(0))

    @property
    def counts_slots(self) -> bool:
        """Whether any of the token's checks depends on the slots that its work needs."""
        return "shards(" in self._source

    @property
    def _source(self) -> str:
        return "\n".join(map(self._token.block_source, range(self._token.block_count())))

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
                biscuit = biscuit_auth.Biscuit.from_base64(token, _public(operator))
            except _FAULTS:
                continue
            name = str(biscuit.revocation_ids[0])
            source = biscuit.block_source(0)  # Any holder can add facts to the later blocks.
            label = next(filter(_is_label, _facts(source, "label")), "")
            user = next(filter(_ID.fullmatch, _facts(source, "user")), name[:16])
            return cls(name, operator, frozenset(_facts(source, "right")), label, user, biscuit)
        message = "this capability is not signed by an operator that this node trusts"
        raise MeshError("bad-capability", message)

    def check(self, request: AccessRequest, shards: int, now: Instant) -> None:
        """Check that the capability allows a request.

        Args:
            request: The operation that the client wants to perform.
            shards: Number of slots that the capability's unfinished work would need if the request
                were allowed.
            now: The current time, for the expiry check.

        Raises:
            MeshError: "capability-refused" if the permission is missing, a restriction is violated,
                or evaluation exceeds its limits.
        """
        code = (
            "operation({operation}); client({client}); kind({kind}); shards({shards}); time({now});"
            "priority({priority}); starts_work({starts_work}); checks_regions(true);"
            "allow if operation($o), right($o);"
        )
        parameters = {
            "operation": request.operation,
            "client": request.client,
            "kind": request.kind,
            "shards": shards,
            "priority": request.priority,
            "starts_work": bool(request.kind),
            "now": _date(now),
        }
        try:
            builder = biscuit_auth.AuthorizerBuilder(code, parameters)
            for shape, radius_m in _regions_of(request.placement):
                region = {"shape": shape, "radius_m": radius_m}
                builder.add_code("region({shape}, {radius_m});", region)
            limits = builder.limits()
            limits.max_time = timedelta(seconds=TIME_MAX_NS / SECOND)
            limits.max_facts = FACTS_MAX
            limits.max_iterations = ITERATIONS_MAX
            builder.set_limits(limits)
            _authorize(builder, self._token)
        except _FAULTS as error:
            reasons = _explain(str(error), request, shards) or str(error)
            message = f"the capability does not allow this: {reasons}"
            raise MeshError("capability-refused", message) from None


def _authorize(builder: biscuit_auth.AuthorizerBuilder, token: biscuit_auth.Biscuit) -> None:
    """Evaluate a token, and raise the library's error if it is refused.

    The library's time limit counts wall time. A failed evaluation during which the daemon has
    stalled is therefore repeated, until the token has really used that much CPU time.
    """
    cpu_deadline = time.thread_time_ns() + TIME_MAX_NS
    while True:
        wall_deadline = time.monotonic_ns() + TIME_MAX_NS
        try:
            builder.build(token).authorize()
        except biscuit_auth.AuthorizationError:
            if time.monotonic_ns() < wall_deadline or time.thread_time_ns() >= cpu_deadline:
                raise
        else:
            return


def _explain(failure: str, request: AccessRequest, shards: int) -> str:
    """Put the failed checks in an error of the Biscuit library into words, or return ""."""
    reasons = []
    if dates := re.findall(r"\$t < ([0-9T:-]+Z)", failure):
        return f"it expired at {min(dates)}; ask the operator for a new one"
    if clients := re.findall(r'client\("(\w+)"\)', failure):
        reasons.append(f"only the libp2p client {clients[0]} may use it")
    if kinds := re.findall(r"kind\(\$k\), .([^.]*).\.contains", failure):
        reasons.append(f"every stage of its work must be of the kind {kinds[0]}")
    if limits := re.findall(r"\$n <= (\d{1,19})", failure):
        reasons.append(
            f"its unfinished work would need {shards:,} slots, and its limit is "
            f"{min(map(int, limits)):,}; ask for fewer shards, workers or replicas, or wait for "
            "other work to end"
        )
    if limits := re.findall(r"\$p <= (\d)", failure):
        reasons.append(f"its highest priority is {min(limits)}, and this has {request.priority}")
    if regions := re.findall(r'"([^"]*)"\.ends_with\(\$shape\), \$radius_m <= (\d{1,19})', failure):
        allowed = ", ".join(f"{name} within {int(radius) / 1000:g} km" for name, radius in regions)
        rule = "a job must ask for one of these regions, with no larger radius"
        reasons.append(f"it is for {allowed}; {rule}")
    return "; ".join(reasons)


def _is_label(text: str) -> bool:
    """Return whether a text can be the name of a token, in any script."""
    return len(text) <= _LABEL_CHARS and _LABEL.fullmatch(base_characters(text)) is not None


def _facts(source: str, predicate: str) -> list[str]:
    """Return the values of the facts with one string, such as `right("put")`, in a block."""
    return re.findall(rf'^{predicate}\("([^"]*)"\);$', source, re.MULTILINE)


def _expiry(source: str) -> Instant | None:
    """Return the earliest time at which a check in some blocks ends a token, or None."""
    dates = msgspec.convert(_EXPIRY.findall(source), list[datetime])
    return min((int(date.timestamp()) * SECOND for date in dates), default=None)


def _check_enforceable(bounds: CapabilityBounds, rights: frozenset[str]) -> None:
    """Raise "bad-bound" for a restriction that no daemon could apply to these permissions."""
    if unknown := sorted(set(bounds.kinds) - set(get_args(Kind))):
        fault = f"{unknown[0]!r} is not a kind of job; the kinds are {', '.join(get_args(Kind))}"
    elif bounds.priority_max is not None and not 0 <= bounds.priority_max <= 9:
        fault = f"{bounds.priority_max} is not a priority; give a number from 0 to 9"
    elif bounds.slots is not None and not 0 <= bounds.slots < 1 << 63:
        fault = f"{bounds.slots} is not a possible number of slots; omit --slots for no limit"
    elif bounds.client is not None and not rights <= set(WORK):
        fault = "a client of the control API has no peer id, so omit --client for this token"
    elif bounds.limits_work and rights.isdisjoint(("submit", "work", "manage")):
        fault = "this token starts no work, so omit --kind, --slots, --region and --max-priority"
    else:
        return
    raise InputError("bad-bound", fault)


def _encoded(biscuit: biscuit_auth.Biscuit) -> str:
    """Return a token in base64, or raise "bad-bound" if no request could carry it."""
    token = str(biscuit.to_base64())
    if len(token) > CAPABILITY_CHARS_MAX:
        message = f"the token would be longer than {CAPABILITY_CHARS_MAX:,} characters"
        raise InputError("bad-bound", f"{message}; issue a new one with fewer bounds")
    return token


def _public(operator: NodeId) -> biscuit_auth.PublicKey:
    return biscuit_auth.PublicKey.from_bytes(
        public_key_of(operator), biscuit_auth.Algorithm.Ed25519
    )


def _checks(bounds: CapabilityBounds) -> tuple[str, dict[str, Any]]:
    """Translate restrictions into Datalog checks and their parameters.

    A check fails if the daemon does not supply its facts, so a release that predates it refuses the
    token.
    """
    code = ""
    parameters = dict[str, Any]()
    if bounds.until is not None:
        code += "check if time($t), $t < {until};"
        parameters["until"] = _date(bounds.until)
    if bounds.kinds:
        code += f"check if {_NO_WORK} or kind($k), {{kinds}}.contains($k);"
        parameters["kinds"] = set(bounds.kinds)
    if bounds.slots is not None:
        code += f"check if {_NO_WORK} or shards($n), $n <= {{slots}};"
        parameters["slots"] = bounds.slots
    if bounds.priority_max is not None:
        code += f"check if {_NO_WORK} or priority($p), $p <= {{priority}};"
        parameters["priority"] = bounds.priority_max
    if bounds.client is not None:
        code += "check if client({client});"
        parameters["client"] = str(bounds.client)
    if bounds.regions:
        code += f"check if checks_regions(true), {_NO_WORK}"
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
