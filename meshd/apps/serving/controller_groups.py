"""Run this daemon's part in the failover of model controllers (see `logic/failover.py`).

The module gives each sans-I/O `ControllerGroup` its view of the mesh, stores its term, and keeps a
copy of the model's blobs, from which a new controller supplies its replicas.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.logic.controller import ModelController, Outgoing
from meshd.apps.serving.logic.coverage import CoverageReader
from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.failover import ControllerGroup, SavedGroup
from meshd.apps.serving.logic.host_rules import HostRules
from meshd.apps.serving.logic.tombstones import (
    NAME_CONFLICT,
    REVOKED,
    Tombstone,
    Tombstones,
    explanation_of,
)
from meshd.apps.serving.model_names import MODELS_MAX, TERMS_FILE, TOMBSTONES_FILE
from meshd.apps.serving.model_workers import PATIENCE_NS, model_tenant
from meshd.apps.serving.schema import PLACES_MAX, REPLICAS_MAX
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import BlobsHeld, BlobWanted, Note, OwnerKind
from meshd.core.trust.revoked_certificates import is_covered
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from meshd.host.adapters.timeouts import real_now
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.succession import Place
from protocols import cid as cids
from protocols.certificate import decode_certificate
from protocols.errors import MALFORMED, ProtocolError
from protocols.features import V12
from protocols.serve import ControlState, ControlTerm
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

GROUPS_MAX = 256
"""Maximum number of models for which a daemon is a standby or retransmits a tombstone."""

REFETCH_NS = 30 * SECOND
"""Real time after which a standby retries the fetch of a model's blob that has failed."""


@dataclass(slots=True)
class _HeldModel:
    """The owner of a model's blobs on a member of its group."""

    key: tuple[str, ...]
    blobs: tuple[Cid, ...]
    requests: int = 0
    """Number of times that missing blobs were requested, each time from the next member."""
    retry_at: Instant = 0


class ControllerGroups:
    """The controller groups in which this daemon takes part, with their storage.

    Args:
        context: The daemon's shared state.
        controllers: The controllers that run on this daemon, by model name.
    """

    def __init__(self, context: DaemonContext, controllers: Mapping[str, ModelController]) -> None:
        self.by_model: dict[int, ControllerGroup] = {}
        """The groups by model id."""
        self.tombstones = Tombstones()
        self.on_ended: Callable[[Tombstone], None] = lambda tombstone: None
        """Callback for each model of whose end this daemon learns."""
        policy = context.plan_source.policy if context.plan_source else None
        node = context.node
        self.coverage_reader = CoverageReader(
            context.me, node.router, node.cluster, node.scheduler.loads, policy
        )
        self._context = context
        self._controllers = controllers
        failures = context.restore_failures
        self._file = SavedFile(context.home / TERMS_FILE, list[SavedGroup], failures)
        self._saved: list[SavedGroup] = []
        self._tombstones_file = SavedFile(context.home / TOMBSTONES_FILE, list[Tombstone], failures)
        self._held: dict[int, _HeldModel] = {}

    def own(self) -> list[ControllerGroup]:
        """Return the groups of the models that were served from this daemon and not stopped."""
        me = self._context.me
        return [
            each for each in self.by_model.values() if each.is_member and each.term.origin == me
        ]

    def own_named(self, name: str) -> ControllerGroup | None:
        return next((each for each in self.own() if each.deployment.spec.name == name), None)

    def has_lost(self, name: str) -> bool:
        """Return whether the last model served from here under a name has lost it to another."""
        tombstone = self.tombstones.latest_named(name)
        if tombstone is None or not tombstone.is_own or tombstone.reason != NAME_CONFLICT:
            return False
        return all(each.deployment.spec.name.lower() != name.lower() for each in self.own())

    def restore(self, own: list[Deployment]) -> None:
        """Rejoin the saved groups, given the saved deployments that were served from here."""
        me = self._context.me
        loss = "stopped models may return"
        advice = "delete the file, and check which models are served: meshd model ls"
        self._saved = self._file.restore(loss, advice) or []
        self.tombstones.restore(self._tombstones_file.restore(loss, advice) or [])
        own_ids = {deployment.spec.id for deployment in own}
        for saved in self._saved:
            if saved.term.is_stopped or saved.term.origin != me or saved.term.model in own_ids:
                self.by_model[saved.term.model] = ControllerGroup(me, saved)
        for deployment in own:
            if deployment.spec.id not in self.by_model:
                self.found(deployment)
        for model, group in self.by_model.items():  # A crash may come between the files' writes.
            if group.term.is_stopped:
                self.bury(group.term, "")
            elif self.tombstones.get(model):
                group.stop()

    def stop(self, group: ControllerGroup, reason: str = "") -> None:
        """End a group's model for good, for a `Tombstone.reason`."""
        group.stop()
        self.bury(group.term, reason)

    def bury(self, term: ControlTerm, reason: str) -> None:
        """Record a model's tombstone if it is news, and report a cancellation to its group."""
        context = self._context
        tombstone = Tombstone(term, reason)
        if (group := self.by_model.get(term.model)) is not None:
            is_own = group.term.origin == context.me
            tombstone = Tombstone(term, reason, group.deployment.spec.name, is_own)
        if not self.tombstones.add(tombstone):
            return
        if group is not None and reason:
            fields = {"model": tombstone.name, "origin": group.term.origin, "reason": reason}
            message = explanation_of(reason)
            context.driver.report(Note("model-cancelled", {**fields, "message": message}))
        self.on_ended(tombstone)

    def found(self, deployment: Deployment) -> None:
        """Create the group of a model that is served from this daemon."""
        me = self._context.me
        term = ControlTerm(deployment.spec.id, 0, me, me)
        self.by_model[term.model] = ControllerGroup(me, SavedGroup(deployment, term))

    def on_state(self, node: NodeId, state: ControlState) -> Outgoing:
        """Pass a peer's term to its group, or join the group, and return the reply.

        Raises:
            ProtocolError: If the message carries an invalid deployment.
        """
        context = self._context
        term = state.term
        if term.is_stopped and not self._may_stop(node, term):  # The reply ends its retransmission.
            return [] if state.is_reply else [(node, ControlState(term, is_reply=True))]
        deployment = _parse_deployment(state) if state.deployment else None
        known = self.by_model.get(term.model)
        versions = filter(None, (deployment, known.deployment if known else None))
        if term.is_stopped:
            self.bury(term, state.reason or "")
        elif not all(_may_share(context, each, node) for each in versions):
            return []
        if term.model not in self.by_model:
            if not term.is_stopped and (tombstone := self.tombstones.get(term.model)):
                return [(node, tombstone.message)]
            if context.me not in term.members:
                return [] if state.is_reply else [(node, ControlState(term, is_reply=True))]
            is_foreign = context.node.scheduler.runner.admission.refuses_operator_of(term.origin)
            is_welcome = context.config.accepts_remote_jobs and not is_foreign
            is_willing = is_welcome or term.origin == context.me
            if not (deployment and is_willing and self._make_room()):
                return []
            saved = SavedGroup(deployment, term)
            self.by_model[term.model] = ControllerGroup(context.me, saved)
        elif deployment and _may_share(context, deployment, node):
            self.by_model[term.model].on_deployment(term, deployment)
        group = self.by_model[term.model]
        return self._completed(group, group.on_state(node, state))

    def _may_stop(self, sender: NodeId, term: ControlTerm) -> bool:
        """Return whether a tombstone counts, whatever reason it gives.

        A node of the model's operator must have made it. Another operator's node may pass it on
        only if the model allows that operator. Each controller notices a revocation or a name
        conflict by itself, so it need not believe another operator's word for them.
        """
        ownership = self._context.node.scheduler.ownership
        group = self.by_model.get(term.model)
        if group is None:  # Only the sender says whose model it is.
            return not ownership.is_stranger(sender, self._context.me)
        origin = origin_of(group)
        if ownership.is_stranger(term.controller, *origin):
            return False
        placement = group.deployment.requirements.placement
        return ownership.is_allowed(sender, placement) or not ownership.is_stranger(sender, *origin)

    def _completed(self, group: ControllerGroup, states: Outgoing) -> Outgoing:
        """Add to a group's messages why its model was cancelled, if it was.

        A deployment is removed from them for each node that would misread it.
        """
        tombstone = self.tombstones.get(group.term.model)
        if tombstone is not None and tombstone.reason:
            states = [(node, replace(state, reason=tombstone.reason)) for node, state in states]
        can_read = partial(_can_read, self._context, group.deployment)
        return [
            (n, state if can_read(n) else replace(state, deployment=b"")) for n, state in states
        ]

    def can_take_tombstones(self, node: NodeId) -> bool:
        """Return whether a node is known, and so is sent a `ControlState`."""
        return self._context.node.cluster.directory.knows(node)

    def _is_origin_revoked(self, group: ControllerGroup) -> bool:
        """Return whether a model's origin is revoked, and keep track of its certificate.

        A node that has restarted never sees the presence of a revoked origin, so it relies on the
        stored serial number. It does so only as the controller: until then the origin may still
        appear with a newer certificate.
        """
        node = self._context.node
        origin = group.term.origin
        member = node.cluster.directory.members.get(origin)
        if member is not None and member.presence.certificate is not None:
            shown = decode_certificate(member.presence.certificate)
            latest = NodeId(shown.operator), shown.serial
            group.deployment = replace(group.deployment, origin_certificate=latest)
        if self._context.node.trust.is_revoked(origin):
            return True
        stored = group.deployment.origin_certificate
        if stored is None or member is not None or not (group.is_controller and group.is_current):
            return False
        return is_covered(node.trust.revoked_by(stored[0]), origin, stored[1])

    def _make_room(self) -> bool:
        """Return whether another group fits, after evicting the oldest tombstone if necessary."""
        retired = [model for model, group in self.by_model.items() if not group.is_member]
        if retired and len(self.by_model) >= GROUPS_MAX:
            del self.by_model[retired[0]]
        return len(self.by_model) < GROUPS_MAX

    def advance(self) -> Outgoing:
        """Advance all groups, pin the blobs that they need, and return the messages to send."""
        outgoing: Outgoing = []
        for group in self.by_model.values():
            may_keep = self._may_keep(group, group.deployment)
            view = _MeshView(
                self._context, self.coverage_reader, group.deployment, self._controllers, may_keep
            )
            states = group.advance(view, real_now())
            if group.is_member and self._is_origin_revoked(group):
                self.stop(group, REVOKED)
                states = group.advance(view, real_now())
            outgoing += self._completed(group, states)
            if group.is_member:
                self._hold_blobs(group)
        for model in list(self._held):
            if model not in self.by_model or not self.by_model[model].is_member:
                self._context.driver.post(BlobsHeld(OwnerKind.MODEL, self._held.pop(model).key, ()))
        return outgoing

    def save(self) -> None:
        """Forget the finished groups, and store the tombstones and the groups that have peers.

        Raises:
            MeshError: "unwritable-file" if they cannot be written.
        """
        if not self.tombstones.is_saved:
            self._tombstones_file.write(self.tombstones.all)
            self.tombstones.is_saved = True
        for finished in [each.term for each in self.by_model.values() if each.is_finished]:
            del self.by_model[finished.model]
        groups = (group.saved for group in self.by_model.values())
        saved = [each for each in groups if each.peers]
        if saved != self._saved:
            self._file.write(saved)
            if not saved:  # Without the file, the next start does not import the serving code.
                self._file.path.unlink()
            self._saved = saved

    def _may_keep(self, group: ControllerGroup, version: Deployment) -> bool:
        """Return whether this member may hold a version, which an update may have ruled out."""
        me = self._context.me
        is_founder = me == group.term.origin or version.identity.number == 1
        return is_founder or _may_copy(self.coverage_reader, version, me)

    def _hold_blobs(self, group: ControllerGroup) -> None:
        """Hold a model's blobs, and fetch missing ones from the members, the controller first."""
        context = self._context
        blobs = context.node.blobs
        spec = group.deployment.spec
        kind = OwnerKind.MODEL
        versions = group.deployment.wanted, group.deployment
        kept = (each for each in versions if self._may_keep(group, each))
        needed = tuple(dict.fromkeys(cid for each in kept for cid in each.blobs))
        if (held := self._held.get(group.term.model)) is None or held.blobs != needed:
            held = _HeldModel((spec.name, str(group.term.model)), needed)
            self._held[group.term.model] = held
            context.driver.post(BlobsHeld(kind, held.key, needed))
        missing = [cid for cid in needed if cid not in blobs.pins and not blobs.progress(cid)]
        if not missing or real_now() < held.retry_at:
            return
        sources = tuple(node for node in group.term.members if node != context.me) or (context.me,)
        source = sources[held.requests % len(sources)]
        held.requests += 1
        held.retry_at = real_now() + REFETCH_NS
        patience_ns = context.node.cluster.pace.stretch(PATIENCE_NS)
        tenant = model_tenant(context, group.term.model, group.term.origin, *sources)
        for cid in missing:
            wanted = BlobWanted(
                cid, source, patience_ns, fallbacks=sources, owner=kind, tenant=tenant
            )
            context.driver.post(wanted)


@dataclass(frozen=True, slots=True)
class _MeshView:
    """The `MeshView` of one model's group, read from this daemon's node."""

    context: DaemonContext
    coverage_reader: CoverageReader
    deployment: Deployment
    controllers: Mapping[str, ModelController]
    may_keep: bool
    """Whether this node may hold the files of the version that answers."""

    @property
    def _rules(self) -> HostRules:
        return self.coverage_reader.rules(self.deployment.wanted)

    def may_control(self) -> bool:
        if not (self.may_keep and self.coverage_reader.can_control(self.context.me)):
            return False
        running = self.controllers.get(self.deployment.spec.name)
        if running is None:
            return len(self.controllers) < MODELS_MAX
        return running.deployment.spec.id == self.deployment.spec.id

    def can_stand_by(self, node: NodeId) -> bool:
        versions = self.deployment, self.deployment.wanted
        reader = self.coverage_reader
        is_able = reader.is_able(node) and _can_read(self.context, self.deployment, node)
        return is_able and any(_may_copy(reader, each, node) for each in versions)

    def candidates(self) -> Iterator[NodeId]:
        """Yield the nodes of the replicas, which have the blobs, and then the nearest nodes.

        A model that is restricted to certain nodes is not copied to others.
        """
        context = self.context
        if running := self.controllers.get(self.deployment.spec.name):
            yield from (node for node, _ in running.placement.ready)
        if nodes := self.deployment.wanted.nodes:
            yield from nodes
        else:
            here = Place(context.me, node=context.me)
            now = context.clock.now()
            yield from self.coverage_reader.coverage(here, self._rules.may_control, now).delays

    def round_trip_ns(self, node: NodeId) -> Duration | None:
        context = self.context
        if context.node.membership.verdict(node) in ("gone", "left"):
            return None
        delay_ns = context.node.router.peek_delays_from(context.me, context.clock.now()).get(node)
        return None if delay_ns is None else round(2 * delay_ns / context.clock.speed)

    def late_pass_ns(self, node: NodeId) -> Duration:
        clock = self.context.clock
        is_due = self.coverage_reader.is_pass_due(node, clock.now())
        return round(PASS_TOLERANCE_NS / clock.speed) if is_due else 0


def _can_read(context: DaemonContext, deployment: Deployment, node: NodeId) -> bool:
    """Return whether a node may get a deployment, and would enforce all of its keys."""
    is_recent = not deployment.needs_v12 or V12 in advertised_by(context.node.cluster, node)
    return is_recent and _may_share(context, deployment, node)


def _may_share(context: DaemonContext, deployment: Deployment, node: NodeId) -> bool:
    """Return whether this node and another may control a model together.

    Only one operator's nodes control a server, since they know its secrets and choose its command.
    """
    is_server = deployment.server or deployment.ordered.server
    return not is_server or context.node.scheduler.ownership.has_say(node, context.me)


def _may_copy(reader: CoverageReader, version: Deployment, node: NodeId) -> bool:
    """Return whether the nodes and constraints of a version let a node keep a copy of it."""
    return (not version.nodes or node in version.nodes) and reader.rules(version).may_control(node)


def origin_of(group: ControllerGroup) -> tuple[NodeId, NodeId | None]:
    """Return the node from which a model was served, and its operator if that was recorded."""
    certificate = group.deployment.origin_certificate
    return group.term.origin, certificate[0] if certificate else None


def _parse_deployment(state: ControlState) -> Deployment:
    """Decode and validate the deployment that a peer has sent, or raise `ProtocolError`."""
    try:
        deployment = msgspec.msgpack.decode(state.deployment, type=Deployment)
    except MALFORMED as error:
        raise ProtocolError(
            "bad-message", f"a model's deployment cannot be read: {error}"
        ) from None
    _check_version(deployment, state.term.model)
    if deployment.update:
        _check_version(deployment.update, state.term.model)
    if deployment.ordered.update or (deployment.failure and not deployment.update):
        raise ProtocolError("bad-message", "a model's deployment has a malformed update")
    return deployment


def _check_version(deployment: Deployment, model: int) -> None:
    for cid in deployment.blobs:
        cids.check(cid, ProtocolError)
    is_bounded = 1 <= deployment.replicas <= deployment.replicas_max <= REPLICAS_MAX
    is_bounded &= len(deployment.places) <= PLACES_MAX and 0 <= deployment.begun_at < 1 << 63
    is_bounded &= 0 <= (deployment.origin_certificate or ("", 0))[1] < 1 << 63
    is_bounded &= bool(deployment.server) == (deployment.spec.kind == "server")
    if not is_bounded or deployment.spec.id != model:
        raise ProtocolError("bad-message", "a model's deployment is out of bounds")
