"""Invariants of takeovers: the later one wins, and a resident program keeps its folder."""

from collections.abc import Iterable
from typing import NamedTuple

from meshd.core import DeleteResidentFolder, Effect, Persist
from meshd.scheduler.residents.copy_rows import COPY_ROW, CopyRow
from meshd.scheduler.residents.rollout import Rollout
from protocols.types import Instant, NodeId
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.liveness import living_hosts
from sim.outcomes.recorder import OutcomeRecorder

LATER_WINS = "of two takeovers of a resident program, the later wins"
"""The name of the invariant against which `ResidentTakeovers` checks each change of an origin."""

FOLDER_KEPT = "a resident program keeps its folder until it is removed"
"""The name of the invariant against which `ResidentTakeovers` checks a node's folders."""


class _Folder(NamedTuple):
    """The origin that commands a folder, with the stamp of its takeover or 0, and its name."""

    takeover: Instant
    origin: NodeId
    name: str


class ResidentTakeovers(Invariant):
    """Follows each folder of a resident program from one origin to the next.

    A folder passes only to a later takeover, unless its origin has been revoked. It disappears
    only with a removal or the disk, and no takeover gets a new folder beside the one that it meant.
    """

    triggers = (Persist,)
    effect_triggers = (DeleteResidentFolder,)

    def __post_init__(self) -> None:
        self._folders: dict[NodeId, dict[str, _Folder]] = {}
        self._deleted: set[tuple[NodeId, str]] = set()

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, DeleteResidentFolder)
        self._deleted.add((host.id, effect.program))

    def after_event(self, host: Host, step: Step) -> None:
        before = self._folders.get(host.id)
        if before is None:
            stored = (row for _, row in COPY_ROW.read(host.rows.items()))
            before = self._folders[host.id] = _folders_in(stored)
        copies = host.running.residents.member.copies
        if not (before or copies):
            return
        after = self._folders[host.id] = _folders_in(copy.row for copy in copies.values())
        for key, old in before.items():
            new = after.get(key)
            if new is None:  # The effects of this event may not have been performed yet.
                is_deleted = (host.id, key) in self._deleted
                require(is_deleted or DeleteResidentFolder(key) in step.effects, FOLDER_KEPT, key)
            elif new.origin != old.origin:
                is_later = new.takeover > 0 and new > old
                require(is_later or _is_void(host, old), LATER_WINS, host.name, old, new)
                self.reached["a resident program was taken over"] += 1
        for key in sorted(after.keys() - before.keys()):
            new = after[key]
            kept = (after[each] for each in before.keys() & after.keys())
            missed = [old for old in kept if old.name == new.name and old < new]
            require(not (new.takeover and missed), FOLDER_KEPT, host.name, key, *missed)

    def on_killed(self, host: Host) -> None:
        """Return to what is on the disk, since a crash undoes a change that was not committed."""
        self._folders.pop(host.id, None)

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        living = {host.id: host for host in living_hosts(simulator)}
        for origin in living.values():
            for rollout in origin.running.residents.origin.rollouts.values():
                for node in sorted(rollout.nodes.keys() & living.keys()):
                    self._check_winner(living[node], origin.id, rollout)

    def _check_winner(self, host: Host, origin: NodeId, rollout: Rollout) -> None:
        """Check that no origin with an earlier takeover, or with none, still runs the program."""
        order = rollout.order_for(host.id)
        if not order.takeover:
            return
        for copy in host.running.residents.member.installed():
            row = copy.row
            if row.name == order.name and row.is_active and row.origin != origin:
                require(row.claim > (order.takeover, origin), LATER_WINS, host.name, row.claim)


def _folders_in(rows: Iterable[CopyRow]) -> dict[str, _Folder]:
    return {row.program: _Folder(row.takeover, row.origin, row.name) for row in rows if row.program}


def _is_void(host: Host, folder: _Folder) -> bool:
    """Return whether a node knows that the origin of a folder has been revoked."""
    tombstone = host.running.residents.member.copies[folder.origin, folder.name].row
    certificate = tombstone.certificate
    return certificate is not None and host.running.trust.has_revoked(certificate)
