"""Invariants of resident programs: a node runs at most one copy, and ends on the right version."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import TypeAlias

from meshd.base.pauses import STALL_NS
from meshd.core import (
    Effect,
    Leaving,
    Persist,
    ResidentCommanded,
    ResidentEnded,
    ResidentStarted,
    RunResident,
)
from meshd.core.residents import ResidentNodeView, ResidentView, StopResident
from meshd.core.shortage import SHORTAGES
from meshd.host.adapters.clock import STEP_MIN_NS
from meshd.scheduler.residents.copy_rows import COPY_ROW, Version
from protocols.resident import ResidentState
from protocols.types import SECOND, Cid, Duration, Instant, NodeId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.engine.modelled_residents import is_modelled
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.leftovers import waive_lost_files
from sim.invariants.liveness import living_hosts
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.recorder import OutcomeRecorder

ONE_COPY = "a node runs at most one copy of a resident program"
"""The name of the invariant that `SingleResidents` checks."""

CONVERGED = "a node runs the ordered version, has rolled back, or waits for a canary"
"""The name of the main invariant that `ResidentRollouts` checks."""

TRUE_PROOF = "a version is proven only by the time that it has really run"
"""The name of the invariant against which `ResidentRollouts` checks each proof."""

CLOCK_ERROR = 0.02
"""Share of a proof's time that a node may gain from a drift that the checker has not sampled."""

UNNOTICED_NS = STALL_NS + STEP_MIN_NS
"""Time that a proof may gain from a pause and a step of the clock that are too small to notice."""

TRIALS_MAX = 3
"""Number of failures after which the manual promises the rollback of an unproven version."""

_Edition: TypeAlias = tuple[int, tuple[Cid, ...]]
"""A version's number and files. The number alone is not enough, as each origin counts from 1."""


class SingleResidents(Invariant):
    """Checks that a node starts a program only after its previous process has ended."""

    triggers = (ResidentEnded,)
    effect_triggers = (RunResident,)

    def __post_init__(self) -> None:
        self._names: defaultdict[NodeId, dict[str, str]] = defaultdict(dict)
        """The name of the program of each live process, by node and run."""

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, RunResident)
        names = self._names[host.id]
        require(effect.name not in names.values(), ONE_COPY, host.name, effect.run, *names)
        names[effect.run] = effect.name

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.event, ResidentEnded):
            self._names[host.id].pop(step.event.run, None)

    def on_killed(self, host: Host) -> None:
        self._names.pop(host.id, None)


@dataclass(slots=True)
class _History:
    """The runs of one program on one node, since that node last lost its disk."""

    latest: RunResident
    is_alive: bool = True
    starts: Counter[_Edition] = field(default_factory=Counter)
    """The number of runs of each version, without those that a temporary fault has ended."""
    proven: set[_Edition] = field(default_factory=set)
    on_trial_since: Instant | None = None
    """The true time at which the latest run began, while that may still prove its version."""
    clock_rate: float = 1.0
    """The highest rate at which the node's clock has been seen to run during a trial."""


class ResidentRollouts(Invariant):
    """Checks that after recovery the processes on every node are those that were ordered.

    A node runs the latest version, has rolled it back after failures, or is held behind a canary
    that has not proven it. A program ends if it is stopped or its origin revoked, and only then.
    Each proof is checked against the true time for which the process has worked.
    """

    triggers = (ResidentStarted, ResidentEnded, Leaving, Persist)
    effect_triggers = (RunResident,)

    def __post_init__(self) -> None:
        self._histories: defaultdict[NodeId, dict[str, _History]] = defaultdict(dict)
        self._stops: set[tuple[NodeId, str]] = set()
        """The nodes at which a user has stopped a program, each with that program's name."""
        self._forgetful: set[NodeId] = set()
        """The nodes whose disks have been wiped or restored."""
        self._lost_takeovers: set[tuple[NodeId, NodeId, str]] = set()
        """The nodes that have forgotten a takeover, each with the old origin and the name."""
        self._kept_ns: Counter[tuple[NodeId, str, _Edition]] = Counter()
        """The time that runs had worked at orderly shutdowns, by node, program and version."""
        self._is_lost: Callable[[Iterable[Cid]], bool] = lambda cids: False
        """A test of whether a waiver excuses the lack of some files, which recovery sets."""

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, RunResident)
        histories = self._histories[host.id]
        history = histories.get(effect.name)
        if history is None or history.latest.program != effect.program:
            history = histories[effect.name] = _History(effect)
        self.reached["a resident program was updated"] += effect.version > history.latest.version
        history.latest = effect
        history.is_alive = True
        history.on_trial_since = None
        history.starts[_edition_run(effect)] += 1

    def after_event(self, host: Host, step: Step) -> None:
        for performed in host.running.requests.performed:
            match performed.event:
                case ResidentCommanded(request=StopResident(name=name)):
                    self._stops.add((host.id, name))
        histories = self._histories[host.id]
        for history in histories.values():
            self._check_proof(host, history, step)
            if isinstance(step.event, ResidentEnded) and step.event.run == history.latest.run:
                history.is_alive = False
                history.starts[_edition_run(history.latest)] -= step.event.code in SHORTAGES
        member = host.running.residents.member
        for copy in member.views(step.local_time) if histories else ():
            current = member.copies[copy.origin, copy.name].row.current
            if copy.nodes[0].state == ResidentState.RUNNING and copy.name in histories and current:
                histories[copy.name].proven.add(_edition_of(current))

    def _check_proof(self, host: Host, history: _History, step: Step) -> None:
        """Check that a run has worked for long enough, if its node has just accepted it."""
        run = history.latest
        is_proven = _is_proven_at(host, run)
        if isinstance(step.event, ResidentStarted) and step.event.run == run.run and not is_proven:
            history.on_trial_since = step.now
        if history.on_trial_since is None or not history.is_alive:
            return
        rate = (host.local_time(step.now + SECOND) - host.local_time(step.now)) / SECOND
        history.clock_rate = max(history.clock_rate, rate)
        key = (host.id, run.program, _edition_run(run))
        true_ns = _worked_ns(run, step.now - history.on_trial_since)
        worked_ns = self._kept_ns[key] + round(true_ns * history.clock_rate)
        if is_proven:
            needed_ns = run.settings.healthy_after_s * SECOND * (1 - CLOCK_ERROR) - UNNOTICED_NS
            require(worked_ns >= needed_ns, TRUE_PROOF, host.name, run.run, worked_ns / SECOND)
            history.proven.add(_edition_run(run))  # The state `fetching` would hide this.
            history.on_trial_since = None
        elif isinstance(step.event, Leaving):
            self._kept_ns[key] = worked_ns
            history.on_trial_since = None

    def on_killed(self, host: Host) -> None:
        for history in self._histories[host.id].values():
            history.starts[_edition_run(history.latest)] -= history.is_alive and host.is_resetting
            history.is_alive = False

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._histories.pop(host.id, None)
        self._forgetful.add(host.id)
        rows = (row for _, row in COPY_ROW.read(loss.rows.items()) if row.is_taken_over)
        self._lost_takeovers.update((host.id, row.origin, row.name) for row in rows)

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        self._is_lost = partial(waive_lost_files, simulator, self.reached)
        living = {host.id: host for host in living_hosts(simulator)}
        copies: dict[tuple[NodeId, NodeId, str], ResidentView] = {}
        for host in living.values():
            for copy in host.running.residents.member.views(host.local_time(simulator.now)):
                copies[host.id, copy.origin, copy.name] = copy
                self._check_copy(host, copy, simulator.was_revoked(simulator.name_of(copy.origin)))
        for origin in living.values():
            views = origin.running.residents.views(origin.local_time(simulator.now))
            for order in (view for view in views if view.origin == origin.id):
                is_held = not self._have_canaries_proven(order, living)
                for node in (each for each in order.nodes if each.node in living):
                    own = copies.get((node.node, origin.id, order.name))
                    is_excused = self._is_excused(living[node.node], order, node, own)
                    if not is_excused and not self._is_only_asked(origin, order, node.node):
                        waits = is_held and not node.is_canary
                        self._check_order(living[node.node], order, own, waits)

    def _is_excused(
        self, host: Host, order: ResidentView, shown: ResidentNodeView, copy: ResidentView | None
    ) -> bool:
        """Return whether a node need not run a program, because it was taken out or taken over."""
        if copy is None and shown.state == ResidentState.TAKEN_OVER:
            return True
        if shown.is_left_out:
            is_over = copy is None or ResidentState.parse(copy.nodes[0].state).is_stopped
            require(is_over, "a node that is taken out ends its copy", host.name, shown)
            self.reached["a node was taken out of a resident program"] += 1
            return True
        rows = (each.row for each in host.running.residents.member.installed())
        has_new_origin = any(row.name == order.name and row.takeover for row in rows)
        return copy is None and has_new_origin and shown.state == "resident-exists"

    def _is_only_asked(self, origin: Host, order: ResidentView, node: NodeId) -> bool:
        """Return whether no user has chosen a node since it or its origin lost that choice.

        Either the node has forgotten a takeover of which its old origin still knows, or the origin
        has lost its disk, and learnt of the node only after its latest update.
        """
        has_lost_takeover = (node, origin.id, order.name) in self._lost_takeovers
        if not has_lost_takeover and (origin.id not in self._forgetful or order.is_stopped):
            return False
        member = origin.running.residents.origin.rollouts[order.name].nodes[node]
        return waive(self.reached, Waiver.LOST_RESIDENT, not member.chosen_at)

    def _check_copy(self, host: Host, copy: ResidentView, is_revoked: bool) -> None:
        """Check that a node's processes fit its state, and that it keeps no failing version."""
        state = copy.nodes[0].state
        about = host.name, copy.name, state
        history = self._histories[host.id].get(copy.name)
        is_alive = history is not None and history.is_alive
        if is_revoked or ResidentState.parse(state).is_stopped:
            require(not is_alive, "a stopped resident program has no process", *about)
            is_asked = any((node, copy.name) in self._stops for node in (host.id, copy.origin))
            require(is_asked or is_revoked, "only a stop ends a resident program", *about)
            self.reached["a resident program was stopped"] += 1
        elif history is not None:
            require(
                is_alive or state != ResidentState.RUNNING,
                "a running program has a process",
                *about,
            )
            version = _edition_run(history.latest)
            is_failing = version not in history.proven and history.starts[version] > TRIALS_MAX
            if is_failing and history.proven:
                require(
                    self._is_lost(_files_of(host, copy)), "a failing update is rolled back", *about
                )

    def _have_canaries_proven(self, order: ResidentView, living: dict[NodeId, Host]) -> bool:
        """Return whether all canaries have proven the ordered version, and can report that."""
        canaries = [each for each in order.nodes if each.is_canary]
        for canary in canaries:
            history = self._histories[canary.node].get(order.name)
            if canary.node not in living or canary.state == ResidentState.TAKEN_OVER or not history:
                return False
            if not any(_is_ordered(edition, order) for edition in history.proven):
                return False
        return bool(canaries) or not any(each.is_held for each in order.nodes)

    def _check_order(
        self, host: Host, order: ResidentView, copy: ResidentView | None, is_held: bool
    ) -> None:
        """Check that a node has carried out the latest order of a program's origin."""
        state = copy.nodes[0].state if copy else "absent"
        about = host.name, order.name, order.version, copy and copy.nodes[0]
        history = self._histories[host.id].get(order.name)
        latest = _edition_run(history.latest) if history else None
        if order.is_stopped:
            is_over = copy is None or ResidentState.parse(state).is_stopped
            require(is_over, "a stop reaches every node of a resident program", *about)
        elif (
            state in (ResidentState.STOPPED_LOCALLY, "absent")
            and (host.id, order.name) in self._stops
        ):
            return
        elif latest and _is_ordered(latest, order) and state != ResidentState.STOPPED:
            self.reached["a resident program ended on the ordered version"] += 1
        elif history and copy and copy.version == order.version and self._has_rejected(host, copy):
            self.reached["a resident program was rolled back"] += 1
        elif is_held:
            self.reached["an update was held behind its canary"] += 1
        elif not (copy and self._is_lost(_files_of(host, copy))):
            is_lost = order.spec is None and order.origin in self._forgetful
            require(waive(self.reached, Waiver.LOST_RESIDENT, is_lost), CONVERGED, *about)

    def _has_rejected(self, host: Host, copy: ResidentView) -> bool:
        """Return whether a node has tried its latest order, and then gone back to a proven one."""
        history = self._histories[host.id][copy.name]
        if not ResidentState.parse(copy.nodes[0].state).is_failing:
            return False
        if host.id in self._forgetful:  # Its trials may have come before its backup.
            return host.running.residents.member.copies[copy.origin, copy.name].row.is_rejected
        was_tried = any(_is_ordered(edition, copy) for edition in history.starts)
        return was_tried and _edition_run(history.latest) in history.proven


def _is_proven_at(host: Host, run: RunResident) -> bool:
    """Return whether a node takes the version of a run to be proven."""
    rows = (copy.row for copy in host.running.residents.member.installed())
    proven = next((row.proven for row in rows if row.program == run.program), None)
    return proven is not None and _edition_of(proven) == _edition_run(run)


def _worked_ns(run: RunResident, age_ns: Duration) -> Duration:
    """Return for how much of its age a process has worked, whatever its node has noticed.

    A hang counts as work if there is no watchdog, because nothing could reveal it.
    """
    if not is_modelled(run):
        return age_ns
    behaviour, fails_after_ns = run.shard.command[1:3]
    fails = behaviour == "crash" or (behaviour == "hang" and run.settings.watchdog_s > 0)
    return min(age_ns, int(fails_after_ns)) if fails else age_ns


def _files_of(host: Host, copy: ResidentView) -> Iterable[Cid]:
    """Return the files of the ordered, the current and the proven version of a node's program."""
    return host.running.residents.member.copies[copy.origin, copy.name].row.cids


def _edition_of(version: Version) -> _Edition:
    return version.number, tuple(file.cid for file in version.spec.files)


def _edition_run(run: RunResident) -> _Edition:
    return run.version, tuple(cid for _, cid in run.shard.files)


def _is_ordered(edition: _Edition, order: ResidentView) -> bool:
    """Return whether a version has the number and the files of the ordered one."""
    number, files = edition
    return number == order.version and (order.spec is None or set(files) <= set(order.spec.cids))
