"""Turns each request into an `AccessQuery`, and serves it only if `decide` allows it.

This is the policy enforcement point of the control API and of the libp2p client protocols.
"""

from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Any
from weakref import WeakValueDictionary

import trio

from meshd.core.trust.policy import TrustPolicy
from meshd.daemon.access.decision import (
    AccessPolicy,
    AccessQuery,
    Principal,
    current_principal,
    decide,
    is_visible,
)
from meshd.daemon.access.objects import (
    named_object,
    program_objects,
    replaced_objects,
    slots_in_use,
)
from meshd.daemon.access.owners import WorkClaim
from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.access.rules import ASK_SERVICE, MANAGE, AccessRule, Subject, rule_of
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.accounting import current_submitter
from meshd.daemon.api.auth import Capability
from meshd.daemon.api.hang_ups import check_client, may_be_abandoned
from meshd.daemon.api.http import parse_json
from meshd.daemon.api.routes import Handler, Operation
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_archive import await_records, jobs_in
from meshd.daemon.security import token_issuers
from meshd.scheduler.jobs.ledger import Submitter
from protocols.errors import MeshError, NotFound
from protocols.types import NodeId

_CLAIMED: tuple[Subject, ...] = ("service", "standing job", "model")
"""The kinds of work that outlast the daemon's process, and whose names a user claims."""


class AccessGuard:
    """Authenticates the callers of one daemon, and enforces the decisions about their requests."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._locks: WeakValueDictionary[Hashable, trio.Lock] = WeakValueDictionary()
        self.ready = trio.Event()
        """An event that is set once the daemon has restored its revocations and its work."""

    @property
    def _policy(self) -> AccessPolicy:
        """The rules of access, which change when an operator's key is replaced or retired."""
        config = self._context.config
        trust = self._context.node.trust
        return AccessPolicy(
            token_issuers(config, trust.policy),
            trust.is_token_revoked,
            config.accepts_remote_jobs,
            config.public_jobs,
            _token_obstacle(trust.policy),
            trust.policy.keys.retired,
        )

    def authenticate(self, token: str, client: NodeId | None = None) -> None:
        """Make the current task act for the bearer of a token, which may be empty.

        Args:
            client: The caller's peer id, or None if it uses the control API.

        Raises:
            MeshError: "bad-capability" if no trusted operator has signed the token.
        """
        trust = self._context.node.trust
        current_principal.set(Principal(client=client))
        current_submitter.set(Submitter(client or "api"))
        if token and not trust.policy.open:
            keys = (key for each in trust.policy.operators for key in trust.policy.keys.of(each.id))
            capability = Capability.read(token, tuple(keys))
            # Another operator must not be able to issue a successor to one of our users' tokens.
            is_ours = trust.identity_of(capability.operator) == trust.operator_of(self._context.me)
            user = capability.user if is_ours else capability.id
            current_principal.set(Principal(capability.rights, capability, user, client))
            current_submitter.set(Submitter(client or "api", capability.id, user))

    def act_for_program(self, program: ProgramIdentity) -> None:
        """Make the current task, and the tasks that it starts, act for a resident program."""
        current_principal.set(Principal(user=program.user, program=program))
        current_submitter.set(Submitter("api", token_user=program.user))

    def check_bearer(self, token: str, request: str) -> None:
        """Check an HTTP request by its token and its route alone, before its body is read.

        Args:
            request: The method and the path template, or "" if the path has no such method.
        """
        self.authenticate(token)
        self.check(rule_of(request) if request else MANAGE)

    def check(self, rule: AccessRule, name: str | None = None) -> None:
        """Check the current request, which starts no work, and may name an object.

        Raises:
            MeshError: As `decide` does, or if the named object does not exist.
        """
        self._decide(self._query(rule, name))

    def check_in_advance(self, rule: AccessRule) -> None:
        """Check the current request as far as that is possible before its work is known."""
        self._decide(replace(self._query(rule, None), is_preliminary=True))

    def around(self, operation: Operation, bind: Callable[[Handler], Handler]) -> Handler:
        """Return the handler of an HTTP operation, behind the checks that need its arguments.

        Args:
            bind: Turns a method of a handler's class into a coroutine function of this daemon.
        """
        rule = rule_of(operation.request)
        handler = bind(operation.handler)
        describe = None if operation.starts is None else bind(operation.starts)

        async def guarded(**arguments: Any) -> Any:
            if may_be_abandoned():
                await self._context.driver.wait_until_resumed()
            # A token's wider permissions for other requests must not widen the reach of this one.
            principal = current_principal.get()
            current_principal.set(
                replace(principal, rights=principal.rights & set(rule.permissions))
            )
            if program := principal.program:
                objects = program_objects(self._context, program, operation.request, arguments)
                self._decide(AccessQuery(principal, rule, tuple(objects)))
                if operation.request == ASK_SERVICE:
                    return await _ask_granted_service(handler, arguments)
            if jobs := jobs_in(self._context, arguments):
                await await_records(self._context, jobs)
            name = _name_in(operation, arguments) if rule.subject and _is_confined() else None
            self.check(rule, name)
            if describe is None or not (principal.user or rule.subject in _CLAIMED):
                check_client()
                return await handler(**arguments)
            work = await describe(**arguments)
            async with (self._updating if work.slots_before else self.starting)(rule, work):
                self.check(rule, name)  # The name may have changed hands during the wait.
                check_client()
                return await handler(**arguments)

        return guarded

    @asynccontextmanager
    async def starting(self, rule: AccessRule, work: RequestedWork) -> AsyncIterator[None]:
        """Check the current request against its token's bounds, and let the block start its work.

        Requests that count against the same bound or want the same name take turns, so that none
        is allowed on the strength of facts that another is about to change.

        Raises:
            MeshError: As `decide` does, or "unwritable-file" if the claim cannot be stored.
        """
        context = self._context
        subject = rule.subject
        principal = current_principal.get()
        capability = principal.capability
        counted = capability.id if capability and capability.counts_slots else ""
        is_claimed = subject in _CLAIMED and bool(work.name)
        keys = (counted, subject if is_claimed else work.name)
        async with AsyncExitStack() as stack:
            for key in ((rank, key) for rank, key in enumerate(keys) if key):
                await stack.enter_async_context(self._lock(*key))
            is_confined = bool(principal.user) and _is_confined()
            objects = tuple(replaced_objects(context, subject, work)) if is_confined else ()
            in_use = slots_in_use(context, counted, subject, work.name) if counted else 0
            self._decide(AccessQuery(principal, rule, objects, work, in_use))
            if is_claimed and not work.is_dry_run:
                await stack.enter_async_context(self._claiming(subject, work))
            yield

    @asynccontextmanager
    async def _updating(self, rule: AccessRule, work: RequestedWork) -> AsyncIterator[None]:
        """Check an update as `starting` does, but hold up no start during its trial turn.

        The service keeps its user and its token. It counts with the most slots that it has had,
        because the daemon that counts them does not learn of updates at other daemons.
        """
        owners = self._context.owners
        subject = rule.subject
        principal = current_principal.get()
        capability = principal.capability
        counted = capability.id if capability and capability.counts_slots else ""
        query = AccessQuery(principal, rule, (), work)
        async with self._lock(2, work.name) if work.name else nullcontext():
            async with self._lock(0, counted), self._lock(1, subject):
                earlier = owners.claim_on(subject, work.name)
                grows = work.slots > (earlier.slots if earlier else work.slots_before)
                if counted and grows:
                    query = replace(
                        query,
                        slots_in_use=slots_in_use(self._context, counted, subject, work.name),
                        is_counted_elsewhere=earlier is None or earlier.token != counted,
                    )
                self._decide(query)
                claim = None
                if earlier and grows and not work.is_dry_run:
                    claim = WorkClaim(earlier.user, earlier.token, work.slots)
                    owners.set_claim(subject, work.name, claim)
            try:
                yield
            except MeshError as error:
                if claim and error.code not in ("outcome-unknown", "time-out"):
                    async with self._lock(1, subject):
                        with suppress(MeshError):
                            if owners.claim_on(subject, work.name) is claim:
                                owners.set_claim(subject, work.name, earlier)
                raise

    def _lock(self, kind: int, key: str) -> trio.Lock:
        """Return the lock of a token (kind 0), of new names (1), or of a service's updates (2)."""
        return self._locks.setdefault((kind, key), trio.Lock())

    @asynccontextmanager
    async def _claiming(self, subject: Subject, work: RequestedWork) -> AsyncIterator[None]:
        """Save whose work is about to start, so that a crash cannot leave it uncounted."""
        owners = self._context.owners
        submitter = current_submitter.get()
        earlier = owners.claim_on(subject, work.name)
        # A standing job stays its user's if somebody else replaces its program.
        is_replaced = subject == "standing job" and owners.exists(subject, work.name)
        user = owners.user_of(subject, work.name) if is_replaced else submitter.user
        claim = WorkClaim(user or "", submitter.capability, work.slots)
        owners.set_claim(subject, work.name, claim if claim.user or claim.token else None)
        try:
            yield
        except MeshError:
            with suppress(MeshError):
                owners.set_claim(subject, work.name, earlier)
            raise

    def _query(self, rule: AccessRule, name: str | None) -> AccessQuery:
        objects = () if name is None else (named_object(self._context, rule.subject, name),)
        return AccessQuery(current_principal.get(), rule, objects)

    def _decide(self, query: AccessQuery) -> None:
        decide(query, self._policy, self._context.clock.now())
        capability = query.principal.capability
        if capability is not None and query.rule.subject and "read" not in query.rule.permissions:
            self._context.owners.learn_name(query.principal.user, capability.label)
            self._context.owners.learn_name(capability.id, capability.label)


def _token_obstacle(policy: TrustPolicy) -> str:
    """Return the reason why a daemon can accept no token at all, or "" if it can."""
    return "this node has no operator yet, so run `meshd doctor` there" if policy.open else ""


async def _ask_granted_service(handler: Handler, arguments: dict[str, Any]) -> Any:
    """Serve a resident program's request to a service that it was granted, whoever owns that."""
    check_client()
    principal = current_principal.get()
    current_principal.set(replace(principal, rights=frozenset({"manage"})))
    try:
        return await handler(**arguments)
    except NotFound as error:
        if error.code != "unknown-service":
            raise
        # The handler's message lists the services of all users.
        raise NotFound(error.code, f"this node knows no service {arguments['service']!r}") from None
    finally:
        current_principal.set(principal)


def _is_confined() -> bool:
    """Return whether it can matter to the current request whose objects it concerns."""
    return current_principal.get().client is not None or not is_visible(None)


def _name_in(operation: Operation, arguments: dict[str, Any]) -> str | None:
    """Return the name of the object in a request's path, or the model in OpenAI's request."""
    if operation.path_parameters:
        return str(arguments[operation.path_parameters[0]])
    if operation.body is None:
        return None
    return str(parse_json(arguments[operation.body], dict[str, Any]).get("model", ""))
