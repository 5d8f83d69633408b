"""The holder's side of `meshd resident exec`: commands that run beside a resident program.

Such a command needs no slot, power or disk space, so a drained node and a full one still run it.
It gets the program's folder and rights, so only the program's present origin may offer it.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from meshd.core import RunShard, ShardFinished
from meshd.core.shard_runs import ProgramAccess
from meshd.core.storage import NO_ROOM_FOR_BLOB
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.holder.admission import HELD_MAX, WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease, RunState
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.job import Adopt, Decline, Finished, Offer
from protocols.jobspec import NO_OPTIONS, RunOptions
from protocols.types import SECOND, Instant, NodeId

COMMANDS_MAX = 4
"""Maximum number of recent commands that a node runs beside its programs. Further ones wait."""

RECENT_NS = 30 * SECOND
"""Time after which a command no longer counts as recent, so that a forgotten one blocks none."""

ALL_COMMANDS_MAX = 32
"""Maximum number of commands of any age that a node runs beside its programs."""

REVIEW_NS = 2 * SECOND
"""Interval at which a node checks that the programs of running commands keep their origins."""


class HostedProgram(NamedTuple):
    """A resident program on this node, and the only node that may run commands beside it."""

    origin: NodeId
    access: ProgramAccess
    is_removed: bool
    """Whether the program is only waiting for its folder to be deleted."""


class BesideCommands:
    """Admits the commands beside resident programs, and keeps track of those that run.

    Attributes:
        programs: Returns the resident programs on this node.
        review_at: The time at which `take_disowned` is due, or None if no command runs.
    """

    def __init__(
        self,
        context: NodeContext,
        policy: WorkPolicy,
        trust: Trust,
        held: Mapping[Lease, HeldShard],
    ) -> None:
        self._me = context.me
        self._directory = context.cluster.directory
        self._disk = context.cluster.own_disk
        self._policy = policy
        self._trust = trust
        self._held = held
        self.programs: Callable[[], Iterable[HostedProgram]] = tuple
        self.review_at: Instant | None = None

    def adoption_for(self, origin: NodeId, offer: Offer) -> Adopt | None:
        """Return the adoption that an offer amounts to if its command is here already, or None.

        A repair must not run twice because a lease has expired, even if its run has failed.
        """
        for shard in self._shards():
            is_same = (shard.scheduler, shard.offer.job) == (origin, offer.job)
            if is_same and shard.offer.shard == offer.shard:
                return Adopt(offer.job, offer.shard, offer.epoch, shard.offer.epoch, ())
        return None

    def refusal(self, origin: NodeId, offer: Offer, now: Instant) -> Finished | Decline | None:
        """Return a report that fails the job, a refusal for the time being, or None to accept."""
        lease = (offer.job, offer.shard, offer.epoch)
        if fault := self._fault(origin, offer):
            return Finished(*lease, *fault, None, 0, 0)
        if code := self._trust.distrust_reason(origin):
            return Decline(*lease, code)
        if any(job == offer.job for job, _, _ in self._held):
            return Decline(*lease, "job-id-taken")
        if self._disk.refusal not in ("", "disk-full"):
            return Decline(*lease, self._disk.refusal)
        busy = [shard for shard in self._shards() if shard.state is not RunState.DONE]
        recent = sum(now - shard.since < RECENT_NS for shard in busy)
        if recent >= COMMANDS_MAX or len(busy) >= ALL_COMMANDS_MAX or len(self._held) >= HELD_MAX:
            return Decline(*lease, "queue-full")
        return None

    def begin(self, shard: HeldShard, now: Instant) -> RunShard | ShardFinished:
        """Return the order to run a command whose files have come, or else why it may not run."""
        shard.access = self._access_for(shard.scheduler, shard.offer)
        if shard.access is None:
            return ShardFinished(shard.run, *self._unknown_program(shard.offer))
        self.review_at = self.review_at or now + REVIEW_NS
        return replace(shard.run_order(), beside=shard.access)

    def take_disowned(self, now: Instant) -> list[ShardFinished]:
        """Return the end of each running command whose program another node has taken over."""
        if self.review_at is None or now < self.review_at:
            return []
        running = [shard for shard in self._shards() if shard.state is RunState.RUNNING]
        self.review_at = now + REVIEW_NS if running else None
        origins = {program.access.key: program.origin for program in self.programs()}
        message = "the command was stopped, because another node has taken its program over"
        return [
            ShardFinished(shard.run, "unknown-resident", message)
            for shard in running
            if shard.access and origins.get(shard.access.key, shard.scheduler) != shard.scheduler
        ]

    def is_using(self, key: str) -> bool:
        """Return whether a command runs in the folder of the program with this key."""
        running = (shard for shard in self._shards() if shard.state is RunState.RUNNING)
        return any(shard.access and shard.access.key == key for shard in running)

    def _shards(self) -> list[HeldShard]:
        return [shard for shard in self._held.values() if shard.is_beside]

    def _access_for(self, origin: NodeId, offer: Offer) -> ProgramAccess | None:
        wanted = (origin, (offer.options or NO_OPTIONS).beside)
        programs = (each for each in self.programs() if not each.is_removed)
        return next((p.access for p in programs if (p.origin, p.access.name) == wanted), None)

    def _fault(self, origin: NodeId, offer: Offer) -> tuple[str, str] | None:
        """Return the code and the message of a refusal that waiting does not cure, or None."""
        node = self._directory.name_of(self._me)
        if self._access_for(origin, offer) is None:
            return self._unknown_program(offer)
        if not _is_plain_command(offer):
            return "bad-job", "only a plain command can run beside a resident program"
        if not self._policy.remote and origin != self._me:
            return "remote-not-allowed", f"{node} would need --accept-jobs yes"
        if "command" not in self._policy.kinds:
            return "kind-not-allowed", f"{node} would need --allow-command"
        return None

    def _unknown_program(self, offer: Offer) -> tuple[str, str]:
        name = (offer.options or NO_OPTIONS).beside
        message = (
            f"{self._directory.name_of(self._me)} has no program {name!r} of this origin; it has "
            "not arrived yet, was removed, or was taken over by another node"
        )
        return "unknown-resident", message


def with_advice(shard: HeldShard, event: ShardFinished) -> ShardFinished:
    """Return a command's end with a message that says whether it has run, if room was lacking."""
    if event.code not in NO_ROOM_FOR_BLOB:
        return event
    limit = f"up to {PUSHED_BYTES_MAX >> 10} KiB need no disk"
    if shard.state is RunState.FETCHING:
        message = f"the command has not run, because its node has no room for its files; {limit}"
    elif event.code != "disk-full":
        message = f"the command has run, but its node has no room for its output; {limit}"
    else:
        message = event.message
    return replace(event, message=message)


def _is_plain_command(offer: Offer) -> bool:
    """Return whether an offer uses nothing that needs a slot, the disk or another coordinator."""
    options = offer.options or NO_OPTIONS
    plain = RunOptions(
        env=options.env,
        parts=options.parts,
        live_output=options.live_output,
        archives=options.archives,
        beside=options.beside,
        inline_blobs=options.inline_blobs,
    )
    if offer.limits.gpu_demand.gpus:
        return False
    extras = (offer.model, offer.inputs, offer.state, offer.passed, offer.guardians, offer.is_turn)
    is_simple = offer.waits_ns is None and not (any(extras) or offer.limits.checkpoint_s)
    return offer.kind == "command" and options == plain and is_simple
