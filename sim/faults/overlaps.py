"""The rule for overlapping faults, which all drivers and the emulator share.

Drivers only switch a condition on or off. `ActiveFaults` counts the references to each condition,
so that the end of one fault switches off nothing that another fault still needs.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias

from msgspec.structs import asdict, replace

from meshd.base.units import parse_offset
from protocols.types import SECOND, Instant
from sim.engine.host import SkewedClock
from sim.scenario.actions import (
    Action,
    Behave,
    Calm,
    CrashAction,
    Cut,
    Drain,
    FailGpu,
    FillDisk,
    Heal,
    Kill,
    Mend,
    Partition,
    Pause,
    Reboot,
    Recover,
    Restart,
    Restore,
    Resume,
    ShareCpu,
    Skew,
    Slow,
    Start,
    Starve,
    TemporaryAction,
    Undrain,
)
from sim.scenario.actions.base import NodeAction
from sim.scenario.actions.faults import HealPartition
from sim.scenario.node_selection import affected_nodes, link_ends
from sim.scenario.schedule import ScheduledAction

_Target: TypeAlias = tuple[str, ...]
"""The name of one node, or the sorted names of a link's two ends."""

PROCESS_FAULTS = (Pause, ShareCpu, Drain)
"""The faults that are a state of a node's process, and therefore cannot outlive it."""


class _Begun(NamedTuple):
    """A fault that is in force, and the time at which it began."""

    fault: TemporaryAction
    at: Instant


class ActiveFaults:
    """Tracks the faults in force, and translates each step of a timeline for a driver.

    Args:
        warn: Is called with a message if a crash keeps a fault from lasting for its duration.
    """

    def __init__(self, warn: Callable[[str], None] = lambda message: None) -> None:
        self._warn = warn
        self._faults: dict[type, dict[_Target, list[_Begun]]] = {}
        """The faults on each target, oldest first, by the type of the action that ends them."""
        self._partitions: list[Partition] = []
        self._crashed: set[_Target] = set()
        """The nodes that wait for a `restart`, whereas a rebooting node starts by itself."""
        self.random: dict[int, Action] = {}
        """The faults that a seed has chosen, by their `id`. They get no warnings."""

    def is_crashed(self, name: str) -> bool:
        """Return whether a fault keeps a node down."""
        return (name,) in self._faults.get(Restart, ())

    def targets_for(self, kind: type) -> list[_Target]:
        """Return the nodes and links that have a fault which this type of action ends."""
        return list(self._faults.get(kind, ()))

    def is_ended_by(self, action: Action) -> bool:
        """Return whether an action such as `mend` would end any fault."""
        if isinstance(action, Heal):
            return bool(self._partitions or self._ended_by(Mend) or self._ended_by(Restore))
        return any(target in self._ended_by(type(action)) for target in _targets_of(action))

    def is_repeat(self, fault: TemporaryAction) -> bool:
        """Return whether the latest fault on each target is the same as this, and has no end."""
        if isinstance(fault, Partition):
            return any(_covers(p, fault) and p.nodes == fault.nodes for p in self._partitions)
        changes_disk = isinstance(fault, CrashAction) and not isinstance(fault, Kill)
        drifts = isinstance(fault, Skew) and fault.drift_ppm
        if changes_disk or drifts or isinstance(fault, Reboot | ShareCpu):
            return False  # Each of these acts anew.
        held = [self._ended_by(type(fault.undo())).get(each) for each in _targets_of(fault)]
        return bool(held) and all(each and _covers(each[-1].fault, fault) for each in held)

    def actions_for(self, step: ScheduledAction) -> Sequence[Action]:
        """Record a step on named nodes, and return the actions that a driver performs for it."""
        if isinstance(step.ends, Partition):
            return self._end_partition(step.ends)
        if step.ends is not None:
            return self._end(step)
        if isinstance(step.action, Partition):
            self._partitions.append(step.action)
        elif isinstance(step.action, TemporaryAction):
            return self._begin(_Begun(step.action, step.at))
        else:
            self._end_explicitly(step.action)
        return [step.action]

    def _ended_by(self, kind: type) -> dict[_Target, list[_Begun]]:
        return self._faults.setdefault(kind, {})

    def _begin(self, begun: _Begun) -> Sequence[Action]:
        fault = begun.fault
        faults = self._ended_by(type(fault.undo()))
        targets = _targets_of(fault)
        for target in targets:
            if isinstance(fault, PROCESS_FAULTS) and target in self._ended_by(Restart):
                self._warn_of_crash(fault, target)
                continue
            faults.setdefault(target, []).append(begun)
            if isinstance(fault, CrashAction):
                self._crashed.add(target)
                self._end_process(target)
        if isinstance(fault, Reboot):
            return self._reboot(begun, targets)
        if isinstance(fault, Slow | ShareCpu):
            return _limited_to(fault, [t for t in targets if not _is_total(faults.get(t, ()))])
        return [fault]

    def _reboot(self, begun: _Begun, nodes: list[_Target]) -> Sequence[Action]:
        """Count a reboot as a crash too. A `kill` cancels the start that an earlier one has due."""
        down = self._ended_by(Restart)
        rebooting = [node for node in nodes if node in down and node not in self._crashed]
        self._crashed.update(rebooting)
        for node in nodes:
            down.setdefault(node, []).append(begun)
            self._end_process(node)
        return [*_limited_to(Kill(), rebooting), begun.fault]

    def _end_process(self, node: _Target) -> None:
        for kind in (Resume, Undrain):
            for fault, _ in self._ended_by(kind).get(node, ()):
                if isinstance(fault, PROCESS_FAULTS):
                    self._remove(kind, node, fault)
                    self._warn_of_crash(fault, node)

    def _warn_of_crash(self, fault: TemporaryAction, node: _Target) -> None:
        if fault.lasting and id(fault) not in self.random:
            what = f"`{fault.__struct_config__.tag}` of {node[0]} does not last {fault.lasting}"
            self._warn(f"{what}, because a crash ends it: repeat it after the restart")

    def _remove(self, kind: type, target: _Target, fault: Action | None) -> list[_Begun]:
        """Forget one fault on a target, and return those that remain there."""
        faults = self._ended_by(kind)
        if rest := [each for each in faults.pop(target, ()) if each.fault is not fault]:
            faults[target] = rest
        return rest

    def _end_explicitly(self, action: Action) -> None:
        """Forget all faults that an action such as `heal` ends, whatever their duration."""
        kind = Restart if isinstance(action, Start) else type(action)
        if kind is Recover:
            self._faults.clear()
            self._partitions.clear()
            self._crashed.clear()
        elif kind is Heal:
            self._partitions.clear()
            self._ended_by(Mend).clear()
            self._ended_by(Restore).clear()
        elif kind in self._faults:
            for target in _targets_of(action):
                self._faults[kind].pop(target, None)
                if kind is Restart:
                    self._crashed.discard(target)

    def _end_partition(self, ended: Partition) -> Sequence[Action]:
        self._partitions = rest = [each for each in self._partitions if each is not ended]
        if not (rest or self._ended_by(Mend) or self._ended_by(Restore)):
            return [ended.undo()]
        if any(each.nodes == ended.nodes and each.one_way == ended.one_way for each in rest):
            return []
        return [HealPartition(nodes=affected_nodes(ended), one_way=ended.one_way)]

    def _end(self, step: ScheduledAction) -> Sequence[Action]:
        """Undo a fault where no other one holds, and apply again those that it has overridden."""
        kind = type(step.action)
        undone = []
        resumed: list[Action] = []
        for target in _targets_of(step.action):
            before = self._ended_by(kind).get(target, [])
            rest = self._remove(kind, target, step.ends)
            if not rest:
                undone.append(target)
            elif kind in (Calm, Skew) and rest[-1] is not before[-1]:
                resumed += self._resumed(rest[-1], target, step.at)
            elif _is_weakened(kind, before, rest):
                undone.append(target)
                for each in rest:
                    resumed += self._resumed(each, target, step.at)
        if kind is Restart:
            if isinstance(step.ends, Reboot):
                undone = [target for target in undone if target in self._crashed]
            self._crashed.difference_update(undone)
        return [*_limited_to(step.action, undone), *resumed]

    def _resumed(self, begun: _Begun, target: _Target, now: Instant) -> Sequence[Action]:
        """Return the actions that give a target the state in which one fault alone has it now."""
        fault = begun.fault
        match fault:
            case Reboot():
                return [Skew(nodes=target, by=fault.by)]
            case Skew() if fault.drift_ppm:
                clock = SkewedClock(begun.at, parse_offset(fault.by), round(fault.drift_ppm))
                offset_s = (clock.target(now) - now) / SECOND
                return [replace(fault, nodes=target, by=f"{offset_s:.6f}s")]
            case ShareCpu():  # Each action makes a processor, so the others move to it too.
                held = self._ended_by(Resume).items()
                sharing = [t for t, own in held if own[-1] is begun and not _is_total(own)]
                return _limited_to(fault, sharing)
        return _limited_to(fault, [target])


def effective_steps(steps: Iterable[ScheduledAction]) -> list[ScheduledAction]:
    """Return what a driver performs for a whole schedule that is known in advance."""
    faults = ActiveFaults()
    return [ScheduledAction(step.at, each) for step in steps for each in faults.actions_for(step)]


def _targets_of(action: Action) -> list[_Target]:
    ends = link_ends(action)
    return [tuple(sorted(ends))] if ends else [(name,) for name in affected_nodes(action)]


def _covers(earlier: TemporaryAction, later: TemporaryAction) -> bool:
    """Return whether a fault has no end, and has the type and the values of a later one."""
    ignored = dict.fromkeys(("at", "lasting", "nodes"))
    is_same = type(earlier) is type(later) and asdict(earlier) | ignored == asdict(later) | ignored
    return is_same and not earlier.lasting


def _limited_to(action: Action, targets: Sequence[_Target]) -> Sequence[Action]:
    """Return the action for only some of its targets, or no action if there are none."""
    if not targets:
        return []
    if isinstance(action, NodeAction) and not link_ends(action):
        return [replace(action, nodes=tuple(name for (name,) in targets))]
    return [action]


def _is_weakened(kind: type, before: list[_Begun], rest: list[_Begun]) -> bool:
    """Return whether the faults that remain on a target may do less than those before did."""
    if kind in (Mend, Resume, Behave):
        return len(rest) < len(before) and not _is_total(rest)
    return _variants(rest) != _variants(before)


def _variants(faults: list[_Begun]) -> set[str]:
    """Return the ways in which these faults fill a disk, and the resources that they take away."""
    gpus = {f"{fault.gpu} {fault.how}" for fault, _ in faults if isinstance(fault, FailGpu)}
    disks = {fault.how for fault, _ in faults if isinstance(fault, FillDisk)}
    return {*gpus, *disks, *(fault.of for fault, _ in faults if isinstance(fault, Starve))}


def _is_total(faults: Iterable[_Begun]) -> bool:
    """Return whether a pause or a cut of both directions hides the other faults of a target."""
    return any(
        isinstance(fault, Pause) or (isinstance(fault, Cut) and not fault.one_way)
        for fault, _ in faults
    )
