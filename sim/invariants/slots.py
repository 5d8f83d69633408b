"""Invariants of a shared node: it is never overbooked, priority holds, and making way is free."""

from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

from meshd.core import ReportJob, RunShard, ShardFinished, StopShard
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState, expected_run_ns
from protocols.job import DISPLACED, PREEMPTED, Offer
from protocols.types import Instant, JobId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class Running(NamedTuple):
    """A shard that a node has started, and the time on the node's clock at which it did."""

    offer: Offer
    since: Instant


class SlotUse(Invariant):
    """Checks each start of a shard against the node's size, and against the shards that wait.

    It keeps its own list of the runs that have begun and have not been stopped or reported.
    """

    triggers = (RunShard, StopShard, ShardFinished)

    def __post_init__(self) -> None:
        self._running: defaultdict[int, dict[str, Running]] = defaultdict(dict)

    def after_event(self, host: Host, step: Step) -> None:
        running = self._running[host.index]
        if isinstance(step.event, ShardFinished):
            running.pop(step.event.run, None)
        held = {shard.run: shard for shard in host.running.scheduler.runner.held.values()}
        for effect in step.effects:
            if isinstance(effect, StopShard):
                running.pop(effect.run, None)
            elif isinstance(effect, RunShard) and effect.run in held and not effect.beside:
                self._check_size(host, held[effect.run], running.values())
                self._check_order(host, held[effect.run], running.values(), step.local_time)
                running[effect.run] = Running(held[effect.run].offer, step.local_time)

    def _check_size(self, host: Host, shard: HeldShard, running: Collection[Running]) -> None:
        policy = host.config.work
        offers = [shard.offer, *(each.offer for each in running)]
        about = (host.name, shard.run, len(running))
        require(_fit_slots(offers, policy), "a node runs no more than its slots", *about)
        require(_fit_memory(offers, policy), "a node reserves no more than its memory", *about)
        self.reached["a wide shard ran"] += shard.offer.limits.slots > 1

    def _check_order(
        self, host: Host, shard: HeldShard, running: Collection[Running], now: Instant
    ) -> None:
        """Check that a shard starts ahead of more urgent ones only by backfilling.

        It may do so if one of the most urgent has no room yet, and could still start as early.
        """
        policy = host.config.work
        urgent = _most_urgent(host, now)
        if not urgent or urgent[0].priority <= shard.offer.priority:
            return
        offers = [each.offer for each in running]
        blocked = [offer for offer in urgent if not _fit([offer, *offers], policy)]
        require(bool(blocked), "a more urgent shard starts first", host.name, shard.run)
        self.reached["a shard was backfilled"] += 1
        speed = host.running.scheduler.runner.schedule.speed
        # No estimate of a run's remaining time exceeds its expected time plus its age.
        left_ns = max(expected_run_ns(offer) / speed + now - since for offer, since in running)
        is_over_in_time = expected_run_ns(shard.offer) / speed <= left_ns
        has_room = any(_fit([offer, shard.offer], policy) for offer in blocked)
        require(is_over_in_time or has_room, "backfilling delays no urgent shard", shard.run)

    def on_killed(self, host: Host) -> None:
        self._running.pop(host.index, None)


def _most_urgent(host: Host, now: Instant) -> list[Offer]:
    """Return the shards of the highest priority among those that were ready before this instant.

    There are none on a node whose battery or whose reservations for pipelines may hold them back.
    """
    runner = host.running.scheduler.runner
    waiting = runner.schedule.view()[1]
    if runner.policy.craft or any(task.begins_at is not None for task in waiting.values()):
        return []
    ready = [
        runner.held[lease].offer
        for lease, task in waiting.items()
        if runner.held[lease].state is RunState.QUEUED and task.taken_at + task.fed_ns < now
    ]
    highest = max((offer.priority for offer in ready), default=0)
    return [offer for offer in ready if offer.priority == highest]


def _fit(offers: Collection[Offer], policy: WorkPolicy) -> bool:
    return _fit_slots(offers, policy) and _fit_memory(offers, policy)


def _fit_slots(offers: Collection[Offer], policy: WorkPolicy) -> bool:
    return sum(offer.limits.slots for offer in offers) <= policy.slots


def _fit_memory(offers: Collection[Offer], policy: WorkPolicy) -> bool:
    """Return whether shards fit a node's memory, or one runs alone where no size is configured."""
    if not policy.memory_mb or (len(offers) == 1 and not policy.is_memory_configured):
        return True
    return sum(offer.limits.reserved_mb or 0 for offer in offers) <= policy.memory_mb


class MakingWay(Invariant):
    """Checks that a shard which is handed back for a more urgent one loses none of its retries."""

    triggers = (ReportJob,)

    def __post_init__(self) -> None:
        self._failures: defaultdict[int, dict[tuple[JobId, int], int]] = defaultdict(dict)
        """The failures of each leased shard when its lease was granted, by coordinator."""

    def after_event(self, host: Host, step: Step) -> None:
        jobs = host.running.scheduler.coordinator.store.jobs
        failures = self._failures[host.index]
        for report in step.effects:
            if not isinstance(report, ReportJob) or report.shard is None or report.job not in jobs:
                continue
            key = (report.job, report.shard)
            if report.what in ("offered", "adopted"):
                failures[key] = jobs[report.job].shards[report.shard].failures
            elif report.code in (PREEMPTED, DISPLACED) and key in failures:
                self.reached[f"a shard was {report.code}"] += 1
                is_free = jobs[report.job].shards[report.shard].failures <= failures.pop(key)
                require(is_free, "making way costs no failure", report)
            elif report.what in ("replaced", "finished"):
                failures.pop(key, None)

    def on_killed(self, host: Host) -> None:
        self._failures.pop(host.index, None)
