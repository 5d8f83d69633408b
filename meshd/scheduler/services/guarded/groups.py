"""Connects this node's members of services' Raft groups to the network, the disk and the blobs.

The messages are those of jobs' guardians, on a port of their own. A group has no deadline: its
`ends_at` is 0, so that no predicted gap excuses a silent leader while a majority is connected.
"""

from collections.abc import Callable
from functools import partial

from msgspec import msgpack

import protocols
from meshd.core import BlobPushed, Effect, OwnerKind, PayloadArrived, Persist, ServiceWanted
from meshd.core.refusals import refusal
from meshd.network.context import NodeContext
from meshd.routing.route_rates import RouteRates
from meshd.scheduler.jobs.guardian.replica import LAPSE_NS
from meshd.scheduler.jobs.guardian.replicator import FETCH_AGAIN_NS, MESSAGE_LIFETIME_NS
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR, Ownership
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.replication.barriers import with_append_barrier, with_reply_barrier
from meshd.scheduler.replication.config import RaftConfig
from meshd.scheduler.replication.gap_waits import NO_GAPS
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.reconfiguration import GONE_NS, MembershipChange
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.sleep import GroupSleep
from meshd.scheduler.replication.state import END_KEY, RaftOutput, hard_states
from meshd.scheduler.services.guarded.group import GUARDIANS_MIN, ServiceGroup
from meshd.scheduler.services.guarded.record import (
    DEFINITION_KEY,
    POINTER_ROW,
    GroupPointer,
    ServiceDefinition,
    ServiceState,
    TurnResult,
    blobs_in,
    row_faults,
    row_key,
    stored_records,
)
from meshd.scheduler.services.guarded.recruitment import Recruitment
from meshd.scheduler.services.guarded.saved_ids import parse_ids
from meshd.scheduler.services.guarded.state_rows import row_bytes_max, state_row
from meshd.scheduler.services.turn_driver import LOOK_AGAIN_NS
from meshd.scheduler.services.unguarded import SERVICES_KEPT_MAX, SERVICES_MAX
from protocols.errors import ProtocolError
from protocols.guard import AppendReply, AppendRows, RaftMessage
from protocols.jobspec import PlacementSpec
from protocols.packet_labels import PacketLabel
from protocols.types import Cid, Instant, JobId, NodeId

SERVICE_GUARD_PORT = "service.guard"
"""The mesh port on which the guardians of services exchange Raft messages."""


class ServiceGroups:
    """Runs this node's Raft member for every service that it guards.

    Args:
        on_step: Is called after each input to a group whose service is known, and adds effects.
        on_unknown: Is called with the identity and the sender of a message about an unknown
            service. If it returns effects, they replace the handling of that message.
    """

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        ownership: Ownership,
        on_step: Callable[[ServiceGroup, Instant], list[Effect]],
        on_unknown: Callable[[JobId, NodeId, Instant], list[Effect]],
    ) -> None:
        me = self._me = context.me
        self._context = context
        self._scheduler = scheduler
        self._ownership = ownership
        self._on_step = on_step
        self._on_unknown = on_unknown
        self.recruitment = Recruitment(
            me, context.router, context.cluster, scheduler.loads, ownership
        )
        self._rates = RouteRates(me, context.router)
        lifetime_ns = context.cluster.pace.stretch(MESSAGE_LIFETIME_NS)
        self._messenger = Messenger(
            me, PacketLabel.SERVICE_REPLICATION, SERVICE_GUARD_PORT, protocols.GUARD, lifetime_ns
        )
        self.by_id: dict[JobId, ServiceGroup] = {}

    @property
    def is_full(self) -> bool:
        """Whether this node guards `SERVICES_MAX` running services."""
        return self.room <= 0

    @property
    def room(self) -> int:
        """The number of further running services that this node can guard."""
        return SERVICES_MAX - sum(group.is_active for group in self.by_id.values())

    # --- commands -------------------------------------------------------------------------------

    def found(
        self, definition: ServiceDefinition, wanted: ServiceWanted, now: Instant
    ) -> list[Effect]:
        """Create the group of a new service, whose only member has any saved state and ids."""
        effects = self._make_room(now)
        at = now
        while (name := identity_of(JobId(definition.name), self._me, at)) in self.by_id:
            at += 1
        group = self._add(name)
        group.begins_at = now + wanted.patience_ns if wanted.patience_ns else None
        state = wanted.state or None
        start = TurnResult(state=state, at=now)
        value = ServiceState(state, start, start)
        rows: dict[str, bytes] = {}
        if wanted.request_ids:
            value, rows = value.with_rows({}, parse_ids(wanted.request_ids).inherited())
        rows |= {DEFINITION_KEY: msgpack.encode(definition), REGISTER_KEY: msgpack.encode(value)}
        return effects + self._after(group, group.raft.bootstrap(rows, 0, now), now)

    def propose(
        self, group: ServiceGroup, state: ServiceState, rows: dict[str, bytes], now: Instant
    ) -> list[Effect]:
        """Propose a service's next state and further rows. A small state is a row, or is pushed."""
        effects: list[Effect] = []
        if state.blob is not None and state.blob != state.prior.state:
            group.proposed_blobs.append(state.blob)
            followers = group.raft.followers
            data = self._context.pins.recent_content(state.blob)
            if data is not None and all(self._takes_row(node, data, now) for node in followers):
                rows = rows | state_row(group.raft.pending_rows, state, data)
            else:
                ready = (node for node, each in followers.items() if not each.unanswered)
                effects += [BlobPushed(state.blob, node) for node in ready]
        output = group.raft.propose({**rows, REGISTER_KEY: msgpack.encode(state)}, now)
        return effects + self._after(group, output, now)

    def _takes_row(self, node: NodeId, state: bytes, now: Instant) -> bool:
        """Return whether the route to a follower lets a state travel in a row."""
        return len(state) <= row_bytes_max(self._rates.to_bps(node, now))

    def end(self, group: ServiceGroup, reason: str, now: Instant) -> list[Effect]:
        """Propose the end of a service, with the error code of a cancellation or else ""."""
        return self._after(group, group.raft.propose({END_KEY: msgpack.encode(reason)}, now), now)

    # --- events and timers ----------------------------------------------------------------------

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Rebuild the groups after a restart.

        A leader stands for election at once instead of resuming its term, because it may have been
        deposed or have lost blobs.
        """
        effects: list[Effect] = []
        for name, record in stored_records(rows).items():
            raft = self._add(JobId(name)).raft
            head = hard_states.decode(record.pop(HEAD_KEY))
            raft.restore(head, record, now)
            raft.resign_after_restart(now)
        for name, pointer in POINTER_ROW.read(rows):
            if name in self.by_id or pointer.guardians != (self._me,):
                (self.by_id.get(JobId(name)) or self._add(JobId(name))).point_to(pointer)
            else:  # A declared restore has deleted the only record that is known to exist.
                effects.append(Persist(POINTER_ROW.prefix + name, None))
        for group in self.by_id.values():
            effects += self._after(group, RaftOutput(), now)
        return effects

    def on_message(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        """Pass a message to its group's member, which a colleague's append may create."""
        source = arrived.source
        try:
            message = self._read(arrived)
        except ProtocolError as error:
            return [refusal(source, error)]
        effects: list[Effect] = []
        group = self.by_id.get(message.job)
        if group is None and (answer := self._on_unknown(message.job, source, now)):
            return answer
        if isinstance(message, AppendRows):
            if not ((group and group.pointer and group.is_guardian) or self._may_join(source)):
                return []  # The leader invites another node in place of a silent one.
            if group is None:
                effects = self._make_room(now)
                group = self._add(message.job)
            group.last_leader = source
        if group is None:
            return []
        output = group.sleep.on_message(source, message, now)
        if output.refused:
            key, why = min(output.refused.items())
            reason = f"row {key!r} of service {group.id} cannot be read: {why}"
            effects.append(refusal(source, ProtocolError("bad-row", reason)))
        return effects + self._after(group, with_reply_barrier(group.raft, message, output), now)

    def _read(self, arrived: PayloadArrived) -> RaftMessage:
        message = protocols.GUARD.decode(arrived.payload)
        if not isinstance(message, RaftMessage) or "/" in message.job:
            raise ProtocolError("bad-message", "it is not a Raft message about a service")
        if self._ownership.is_stranger(arrived.source, self._me):
            raise ProtocolError(OTHER_OPERATOR, "all guardians of a service have one operator")
        return message

    def _may_join(self, leader: NodeId) -> bool:
        """Return whether to accept an invitation. The turns could become this node's own jobs."""
        return not self.is_full and self._scheduler.runner.admission.is_colleague(leader)

    def on_blob(self, cid: Cid, now: Instant, *, has_failed: bool) -> list[Effect]:
        """Handle a blob that has been stored or damaged, or whose fetch has failed."""
        effects: list[Effect] = []
        for name in self._context.holds.keys(OwnerKind.GUARDED_SERVICE, cid):
            group = self.by_id[name]
            group.fetching.pop(cid, None)
            if has_failed:
                group.fetch_at = now + self._context.cluster.pace.stretch(FETCH_AGAIN_NS)
            elif group.pointer and cid in self._context.pins and cid in group.definition.spec.cids:
                group.copy.advanced_at = now
            output = RaftOutput()
            if deferred := group.raft.register.end_fetch(cid):
                output = group.raft.on_message(deferred.source, deferred.append, now)
            effects += self._after(group, output, now)
        return effects

    def review_sleep(self, now: Instant) -> None:
        """Wake the groups for which a new verdict, presence or route is a sign of trouble."""
        for group in self.by_id.values():
            group.sleep.review(now)

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for group in self.by_id.values():
            if (at := group.next_deadline()) is None or at > now:
                continue
            if group.fetch_at is not None and group.fetch_at <= now:
                group.fetch_at = None
            effects += self._after(group, group.raft.wake(now), now)
        return effects

    # --- one group ------------------------------------------------------------------------------

    def _add(self, name: JobId) -> ServiceGroup:
        replicator = self._scheduler.replicator
        config = RaftConfig(
            pace=self._context.cluster.pace,
            trip_ns=replicator.routes.trip_ns,
            gaps=NO_GAPS,
            check=row_faults,
            blobs_in=lambda rows: group.awaited_blobs(rows, blobs_in(rows)),
            stored_blobs=self._context.pins,
            incarnation=replicator.memory.incarnation_for(name),
            founders=dict,  # Every guardian but the first begins as a learner.
            is_retiring=lambda node, now: self.recruitment.should_leave(group, node, now),
            hands_over=True,
        )
        membership = MembershipChange(size_min=GUARDIANS_MIN)
        raft = RaftNode(self._me, name, config)
        sleep = GroupSleep(raft, replicator.routes)
        group: ServiceGroup = ServiceGroup(raft, sleep, membership=membership)
        self.by_id[name] = group
        return group

    def _after(self, group: ServiceGroup, output: RaftOutput, now: Instant) -> list[Effect]:
        """Update a group's blobs and members after a Raft call, and return all effects."""
        raft = group.raft
        before = group.pointer
        effects = group.read_rows()
        if group.missing_blobs:
            raft.on_blobs_lost()
        elif group.is_guardian and not raft.has_blobs:
            output = output.merge(raft.on_blobs_ready())
        if group.is_stopped:
            group.quiet_at = group.quiet_at or now + raft.pace.stretch(LAPSE_NS)
        elif group.is_led_here:
            find = partial(self.recruitment.candidates, group, now=now)
            group.membership.wanted = group.definition.guardians
            output = output.merge(group.membership.update(raft, find, now))
            effects += [*group.read_rows(), *self._search(group, now)]
        effects += group.write_states(now)
        if group.write_behind.due_at is not None:
            effects += self._context.pins.evict_states(group.definition.name, group.row_states)
        self._hold(group, before)
        output = group.sleep.on_output(with_append_barrier(raft, output), now)
        effects += [Persist(row_key(group.id, key), value) for key, value in output.rows.items()]
        effects += [self._send(group, node, message, now) for node, message in output.messages]
        if group.pointer is not None:
            effects += self._on_step(group, now)
        return effects + group.fetch(self._context.cluster.tenant_of)

    def _hold(self, group: ServiceGroup, before: GroupPointer | None) -> None:
        """Hold a group's blobs, and keep superseded states and programs from filling the cache."""
        holds = self._context.holds
        if before is not None and before.definition.version != group.definition.version:
            superseded = {*before.definition.spec.cids}.difference(group.definition.spec.cids)
            holds.mark_states(group.definition.name, sorted(superseded))
        holds.declare(OwnerKind.GUARDED_SERVICE, group.id, group.held_blobs)
        if group.is_guardian:
            holds.mark_states(group.definition.name, [group.newest.blob, *group.write_behind.begun])

    def _send(
        self, group: ServiceGroup, node: NodeId, message: RaftMessage, now: Instant
    ) -> Effect:
        """Send a message, and add a learner's progress if it is a reply.

        New states keep arriving, so they count as progress only if no other blob is missing.
        """
        if isinstance(message, AppendReply):
            cids = group.missing_blobs or group.fetching
            advances = map(self._scheduler.replicator.fetch_advanced_at, cids)
            message = group.copy.report(group.raft, message, advances, now)
        return self._messenger.send(node, message, now)

    def _search(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Look up satellites for a group that is short, since a station may know only relays."""
        raft = group.raft
        gone = raft.unresponsive(now, GONE_NS)
        lasting = [n for n in raft.others if n not in gone and not raft.config.is_retiring(n, now)]
        if len(lasting) + 1 >= group.definition.guardians:
            return []
        lookups = self._scheduler.coordinator.scout.search(PlacementSpec(), now, now, now)
        if lookups:
            group.membership.look_at = min(group.membership.look_at, now + LOOK_AGAIN_NS)
        return [*lookups]

    def _make_room(self, now: Instant) -> list[Effect]:
        """Forget the oldest service that has stopped or has left, if too many are known."""
        idle = [group for group in self.by_id.values() if not group.is_active]
        if len(self.by_id) < SERVICES_KEPT_MAX or not idle:
            return []
        oldest = min(idle, key=lambda g: (g.definition.begun_at if g.pointer else 0, g.id))
        return self.forget(oldest, now)

    def forget(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Delete all that this node has of a service, which to its group is like a lost disk."""
        name = group.id
        del self.by_id[name]
        self._context.holds.release(OwnerKind.GUARDED_SERVICE, name)
        self._scheduler.replicator.memory.on_evicted(name)
        keys = [row_key(name, key) for key in (HEAD_KEY, *group.raft.rows)]
        deletions = [Persist(key, None) for key in (*keys, POINTER_ROW.prefix + name)]
        return [*deletions, *(self._on_step(group, now) if group.pointer else ())]
