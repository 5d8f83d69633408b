"""Planted bugs in streams and served models."""

from contextlib import suppress

from msgspec.structs import replace

from meshd.apps.serving.controller_groups import ControllerGroups
from meshd.apps.serving.logic.failover import ControllerGroup
from meshd.apps.serving.logic.frame_session import FrameSession
from meshd.apps.serving.logic.tombstones import Tombstones
from meshd.apps.serving.name_conflicts import NameConflicts
from meshd.apps.serving.replica_host import ReplicaHost
from meshd.apps.serving.replicas import LoadedPart
from meshd.apps.serving.servers import replica
from meshd.apps.serving.servers.relay import Exchange
from meshd.daemon.applications import streams
from meshd.network.streams.admission import Admission
from meshd.network.streams.connection import Connection
from meshd.scheduler.power.solar_supply import SolarSupply
from protocols.errors import MeshError
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import REVOCATIONS, SERVERS, STOPPED_MODELS


@mutant("a stream's segments are read in the order of arrival", Connection, "_on_bytes")
def segments_in_arrival_order(original):
    def on_bytes(self, segment):
        is_early = segment.offset > self._received and segment.data
        original(self, replace(segment, offset=self._received) if is_early else segment)

    return on_bytes


@mutant("a FIN ends a stream although bytes before it are missing", Connection, "_on_bytes")
def fin_overtakes_data(original):
    def on_bytes(self, segment):
        original(self, segment)
        self._has_fin |= segment.fin

    return on_bytes


@mutant("a stream's FIN waits for a write that never comes", Connection, "_new_segments")
def bare_fin_never_sent(original):
    return lambda self, now: original(self, now) if self._unsent else []


@mutant("a restarted daemon accepts the tickets of its former life", Admission, "is_valid")
def old_ticket_accepted(original):
    return lambda self, ticket: bool(ticket)


@mutant("a stream that may have been accepted is opened again", streams, "may_reopen")
def stream_reopened_blindly(original):
    return lambda age_ns, memory_ns: True


@mutant("the second response to a resent frame is delivered too", FrameSession, "on_reply")
def frame_answered_twice(original):
    def on_reply(self, node, reply, now):
        if self._last is not None and self._last.number == reply.number:
            self._frames = {reply.number: self._last, **self._frames}
        original(self, node, reply, now)

    return on_reply


@mutant("the frames at a failed replica are not resent", FrameSession, "recall")
def frames_not_resent(original):
    return lambda self, node: None


@mutant("a replica runs the frames of a batch in reverse", LoadedPart, "_infer")
def outputs_swapped(original):
    class Reversing:
        def __init__(self, worker):
            self._worker = worker

        async def ask(self, call):
            return await self._worker.ask(replace(call, frames=call.frames[::-1]))

    return lambda self, worker: original(self, Reversing(worker))


@mutant("a stage computes without the rows that its KV cache lacks", LoadedPart, "_cache_for")
def cache_miss_ignored(original):
    async def cache_for(self, worker, step):
        if (cache := await original(self, worker, step)) is not None:
            cache.held = max(cache.held, step.position)
        return cache

    return cache_for


@mutant(
    "an origin that returns ignores its model's tombstone",
    ControllerGroup,
    "on_state",
    among=STOPPED_MODELS,
)
def tombstone_ignored(original):
    def on_state(self, node, state):
        is_ignored = state.term.is_stopped and self._me == self.term.origin
        return [] if is_ignored else original(self, node, state)

    return on_state


@mutant("a controller does not step down for a later term", ControllerGroup, "on_state")
def controllers_never_step_down(original):
    def on_state(self, node, state):
        is_rival = self.is_controller and not state.term.is_stopped
        return original(self, node, replace(state, term=self.term) if is_rival else state)

    return on_state


@mutant("a controller ignores another model with its model's name", NameConflicts, "on_rival")
def name_conflict_ignored(original):
    return lambda self, node, spec: False


@mutant("a model that loses its name ends without a reason", ControllerGroups, "bury")
def loser_not_told(original):
    return lambda self, term, reason: original(self, term, "")


@mutant("a restart forgets the tombstones of models", Tombstones, "restore", among=STOPPED_MODELS)
def tombstones_forgotten(original):
    return lambda self, saved: None


@mutant(
    "a standby that has taken over ignores a stop",
    ControllerGroup,
    "on_state",
    among=STOPPED_MODELS,
)
def stop_lost_in_partition(original):
    def on_state(self, node, state):
        is_ignored = state.term.is_stopped and self.is_controller and self._me != self.term.origin
        return [] if is_ignored else original(self, node, state)

    return on_state


@mutant(
    "standbys keep the model of a revoked origin",
    ControllerGroups,
    "_is_origin_revoked",
    among=REVOCATIONS,
)
def revoked_origin_ignored(original):
    return lambda self, group: False


@mutant(
    "replicas outlive their controller's revocation",
    ReplicaHost,
    "_unload_revoked",
    among=REVOCATIONS,
)
def revoked_replica_stays(original):
    return lambda self: None


@mutant("the power of replicas is not metered", SolarSupply, "set_replica_load")
def replicas_draw_no_power(original):
    return lambda self, slots, now, gpu_share: None


@mutant("any answer to a health check makes a server ready", replica, "_is_healthy", among=SERVERS)
def server_ready_too_early(original):
    return bool


@mutant("the answer of a lost server ends as if it were whole", Exchange, "body", among=SERVERS)
def cut_answer_completed(original):
    async def body(self):
        with suppress(MeshError):
            async for data in original(self):
                yield data

    return body


@mutant("a request whose server is lost is never repeated", Exchange, "begin", among=SERVERS)
def request_not_repeated(original):
    def begin(self, call):
        self.may_repeat = False
        return original(self, call)

    return begin


@mutant("a request is repeated in spite of `repeat = false`", Exchange, "begin", among=SERVERS)
def request_always_repeated(original):
    def begin(self, call):
        self.may_repeat = True
        return original(self, call)

    return begin
