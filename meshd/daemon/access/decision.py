"""The one function that allows or refuses a request (the policy decision point). It does no I/O."""

from collections.abc import Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import product

from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.access.rules import AccessRule
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.api.auth import AccessRequest, Capability, Permission
from protocols.errors import MeshError, NotFound
from protocols.types import Instant, NodeId

_FOR_ALL_USERS = frozenset({"read", "manage", "infer"})
"""The permissions that reach the objects of every user. The others reach only the caller's own."""


@dataclass(frozen=True, slots=True)
class Principal:
    """The party that makes a request."""

    rights: frozenset[str] = frozenset()
    """The permissions of its capability, or of a key that this daemon has given out."""
    capability: Capability | None = None
    user: str = ""
    """The user as whom it acts, or "" if it has no token."""
    client: NodeId | None = None
    """The authenticated peer id of a libp2p client, or None for any other caller."""
    is_owner: bool = False
    """Whether it can open the control socket, and so may do everything."""
    is_owners_page: bool = False
    """Whether it is a managing dashboard that the owner has opened, which may inject faults."""
    program: ProgramIdentity | None = None
    """The resident program that asks through its channel, or None for any other caller."""

    @property
    def sees_all(self) -> bool:
        """Whether a request of it that has been allowed covers the objects of every user."""
        # A libp2p client names one job by its full id, on which `decide` has ruled.
        return bool(self.is_owner or self.client or self.rights & _FOR_ALL_USERS)


DAEMON_OWNER = Principal(is_owner=True)
"""The principal of the requests that arrive on the control socket."""

current_principal: ContextVar[Principal] = ContextVar("current_principal", default=DAEMON_OWNER)
"""The party whose request the current task serves. Each listener but the control socket sets it."""


@dataclass(frozen=True, slots=True)
class OwnedObject:
    """An object that a request would read, change or replace, and whose it is."""

    what: str
    """The object's description for a refusal, such as "the job nightly"."""
    user: str | None
    """The user who started it, or None if that was the daemon's owner or is unknown."""
    is_of_client: bool = False
    """Whether the libp2p client that asks has submitted it, with whichever token."""
    remedy: str = ""
    """The advice for a resident program that is refused the object, if there is any."""


@dataclass(frozen=True, slots=True)
class AccessQuery:
    """The record of a request: who asks, for what, and on whose objects."""

    principal: Principal
    rule: AccessRule
    objects: tuple[OwnedObject, ...] = ()
    work: RequestedWork | None = None
    """The work that the request would start, or None if it starts none."""
    slots_in_use: int = 0
    """The slots of the other unfinished work that was started here with the same token."""
    is_preliminary: bool = False
    """Whether the request's work is not read yet, so that a second query will follow."""
    is_counted_elsewhere: bool = False
    """Whether a token with a bound on slots would enlarge work that is not counted against it."""


@dataclass(frozen=True, slots=True)
class AccessPolicy:
    """The settings and the knowledge of a daemon on which its decisions rest."""

    issuers: Collection[NodeId]
    """The operators whose tokens count here. There are none while a node has no operator."""
    is_revoked: Callable[[NodeId, str], bool]
    """A function that returns whether an operator has revoked the token with some id."""
    accepts_remote_jobs: bool
    has_public_jobs: bool
    """Whether any libp2p client that knows a job's full id may read its status and results."""
    token_obstacle: str = ""
    """The reason why the daemon can accept no token at all, or "" if it can."""
    retired_keys: Collection[str] = ()
    """The keys of operators whose tokens no longer count."""


def decide(query: AccessQuery, policy: AccessPolicy, now: Instant) -> None:
    """Allow a request by returning, or refuse it.

    Raises:
        MeshError: "no-capability", "bad-capability" or "capability-revoked" if the caller has no
            token that counts here, "capability-refused" if its token does not allow the request,
            "remote-not-allowed" if the daemon takes no work over libp2p, or "unknown-path" if only
            the control socket serves the request.
    """
    principal = query.principal
    if query.work is not None and query.work.is_beside and not principal.is_owner:
        _check_may_exec(principal, policy)
    if principal.program is not None:
        _check_program(principal.program, query)
        return
    if _needs_no_token(query, policy):
        return
    _check_token(principal, policy)
    permission = _permission(principal, query.rule)
    if principal.capability is not None:
        _check_bounds(principal.capability, permission, query, now)
    if query.is_counted_elsewhere:
        raise _refusal("to add cores, use the daemon and the token that have started the service")
    if permission in _FOR_ALL_USERS:
        return
    for each in query.objects:
        if not _owns(principal, each):
            raise _refusal(f"{each.what} is not yours")
    if query.work is not None and query.work.removes_files:
        raise _refusal("removing published files needs the permission manage; omit --remove-files")


def is_visible(user: str | None) -> bool:
    """Return whether the current request, which has been allowed, covers the objects of a user.

    Handlers use this to select among many objects, as for a listing.
    """
    principal = current_principal.get()
    return principal.sees_all or _owns(principal, OwnedObject("", user))


def _owns(principal: Principal, target: OwnedObject) -> bool:
    return target.is_of_client or (bool(principal.user) and target.user == principal.user)


def _check_may_exec(principal: Principal, policy: AccessPolicy) -> None:
    """Demand a token with `manage`, even from a resident program, whose other jobs need none."""
    if "manage" not in principal.rights:
        message = "a command beside a resident program needs the permission manage"
        raise MeshError("capability-refused", message)
    _check_token(principal, policy)


def _check_program(program: ProgramIdentity, query: AccessQuery) -> None:
    refusal = f"the resident program {program.name} may not"
    if not query.rule.is_for_programs:
        rights = (
            "run jobs, exchange letters, publish files, ask services, and read its node's position "
            "and links"
        )
        raise MeshError("capability-refused", f"{refusal} make this request; it may {rights}")
    for each in query.objects:
        if not _owns(query.principal, each):
            remedy = each.remedy or "that is not its own"
            raise MeshError("capability-refused", f"{refusal} use {each.what}; {remedy}")


def _needs_no_token(query: AccessQuery, policy: AccessPolicy) -> bool:
    """Return whether a request is allowed whatever its token, or raise "remote-not-allowed"."""
    principal = query.principal
    if principal.is_owner or query.rule.is_public:
        return True
    if principal.client is None:
        return False
    if "read" in query.rule.permissions:
        is_submitter = any(each.is_of_client for each in query.objects)
        return is_submitter or policy.has_public_jobs
    if not policy.accepts_remote_jobs:
        message = "this daemon takes no work from others; it must run with --accept-jobs yes"
        raise MeshError("remote-not-allowed", message)
    return False


def _check_token(principal: Principal, policy: AccessPolicy) -> None:
    capability = principal.capability
    if capability is None:
        if not principal.rights:
            message = "this request needs a capability (an access token) from an operator"
            how = "grant" if principal.client else "admit"
            advice = policy.token_obstacle or f"`meshd operator {how}` issues one"
            raise MeshError("no-capability", f"{message}; {advice}")
    elif capability.operator not in policy.issuers:
        message = (
            "this capability is from another operator than the daemon's own; use a daemon of that "
            f"operator, or start this one with --accept-tokens {capability.operator}"
        )
        raise MeshError("bad-capability", message)
    elif capability.operator in policy.retired_keys:
        message = f"the key that signed the capability {capability.id} was retired"
        raise MeshError("capability-revoked", f"{message}; ask the operator for a new one")
    elif policy.is_revoked(capability.operator, capability.id):
        message = f"the capability {capability.id} was revoked; ask the operator for a new one"
        raise MeshError("capability-revoked", message)


def _permission(principal: Principal, rule: AccessRule) -> Permission:
    """Return the first of a rule's permissions that a principal has."""
    if not rule.permissions:
        raise NotFound("unknown-path", "only the daemon's control socket serves this request")
    for permission in rule.permissions:
        if permission in principal.rights:
            return permission
    held = ", ".join(sorted(principal.rights)) or "none"
    raise _refusal(f"it needs the permission {' or '.join(rule.permissions)}, and has {held}")


def _check_bounds(
    capability: Capability, permission: Permission, query: AccessQuery, now: Instant
) -> None:
    """Check a token's bounds for each stage and each place separately, since all must pass."""
    client = query.principal.client or NodeId("")
    work = query.work
    if work is None:
        # Tokens of earlier releases exempt only uploads from their bounds on work.
        is_like_upload = permission == "submit" and "put" in capability.rights
        if is_like_upload or not query.is_preliminary:
            capability.check(AccessRequest("put" if is_like_upload else permission, client), 0, now)
        return
    assert work.kinds and work.placements
    for kind, placement in product(work.kinds, work.placements):
        request = AccessRequest(permission, client, kind, placement, work.priority)
        capability.check(request, query.slots_in_use + work.slots, now)


def _refusal(reason: str) -> MeshError:
    return MeshError("capability-refused", f"the capability does not allow this: {reason}")
