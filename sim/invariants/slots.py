"""Invariants of a shared node: it is never overbooked, priority holds, and making way is free."""

from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

from meshd.core import (
    GpuProbed,
    GpusClaimed,
    GpusReleased,
    GrantGpus,
    ReportJob,
    ResidentEnded,
    RunResident,
    RunShard,
    ShardFinished,
    StopShard,
)
from meshd.core.gpus import GPU_SHORTAGE
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState, expected_run_ns
from protocols.gpus import GpuDemand
from protocols.job import DISPLACED, PREEMPTED, Offer
from protocols.types import Instant, JobId, NodeId
from sim.engine.host import Host
from sim.engine.simulator import Simulator
from sim.invariants.gpu_loans import GpuLoans
from sim.invariants.invariant import Invariant, Step, require
from sim.outcomes.recorder import OutcomeRecorder


class Running(NamedTuple):
    """A shard that a node has started, and the time on the node's clock at which it did."""

    offer: Offer
    since: Instant


class SlotUse(Invariant):
    """Checks each start of a shard against the node's size, and against the shards that wait.

    It keeps its own list of the runs that have begun and have not been stopped or reported, and
    checks every grant of GPUs with `GpuLoans`.
    """

    triggers = (
        *(RunShard, StopShard, ShardFinished, RunResident, ResidentEnded),
        *(GpuProbed, GpusClaimed, GpusReleased, GrantGpus),
    )

    def __post_init__(self) -> None:
        self._running: defaultdict[int, dict[str, Running]] = defaultdict(dict)
        self._gpus: dict[int, GpuLoans] = {}

    def after_event(self, host: Host, step: Step) -> None:
        running = self._running[host.index]
        if host.index not in self._gpus:
            self._gpus[host.index] = GpuLoans(host, self.reached)
        gpus = self._gpus[host.index]
        gpus.on_event(step)
        if isinstance(step.event, ShardFinished):
            running.pop(step.event.run, None)
        held = {shard.run: shard for shard in host.running.scheduler.runner.held.values()}
        for effect in step.effects:
            if isinstance(effect, StopShard):
                running.pop(effect.run, None)
            elif isinstance(effect, RunShard) and effect.run in held and not effect.beside:
                shard = held[effect.run]
                self._check_size(host, shard, running.values())
                self._check_order(host, shard, running.values(), step.local_time)
                running[effect.run] = Running(shard.offer, step.local_time)
                demand = shard.offer.limits.gpu_demand
                gpus.lend(effect.run, demand, effect.gpus, _operator_of(host, shard.scheduler))
            elif isinstance(effect, RunResident):
                demand = _resident_demand(host, effect.run)
                gpus.lend(effect.run, demand, effect.shard.gpus, _operator_of(host, host.id))
            elif isinstance(effect, GrantGpus) and effect.grant:
                claim = gpus.claims[effect.claim]
                gpus.lend(claim.claim, claim.demand, effect.grant, claim.operator)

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
        urgent = _most_urgent(host, self._gpus[host.index], now)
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
        self._gpus.pop(host.index, None)

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        for index, gpus in self._gpus.items():
            if simulator.hosts_by_index[index].gpus:
                gpus.check_recovered(simulator.recovered_at, simulator.now)


def _operator_of(host: Host, node: NodeId) -> str:
    return host.running.trust.operator_of(node) or ""


def _resident_demand(host: Host, run: str) -> GpuDemand:
    """Return the GPUs that the version of a resident program's new process asks for."""
    processes = (copy.supervisor.process for copy in host.running.residents.member.copies.values())
    versions = (each.version for each in processes if each and each.run == run)
    return next((version.spec.limits.gpu_demand for version in versions), GpuDemand())


def _most_urgent(host: Host, gpus: GpuLoans, now: Instant) -> list[Offer]:
    """Return the shards of the highest priority among those that were ready before this instant.

    There are none on a node whose battery or whose reservations for pipelines may hold them back.
    A shard whose GPUs are taken, sick or awaited by a claim is not ready.
    """
    runner = host.running.scheduler.runner
    waiting = runner.schedule.view()[1]
    if runner.policy.craft or any(task.begins_at is not None for task in waiting.values()):
        return []
    is_claimed = any(not claim.is_granted for claim in runner.schedule.gpus.claims.values())

    def has_gpus(shard: HeldShard) -> bool:
        demand = shard.offer.limits.gpu_demand
        is_free = gpus.can_lend(demand, _operator_of(host, shard.scheduler)) and not is_claimed
        return is_free or not demand.gpus

    ready = [
        runner.held[lease].offer
        for lease, task in waiting.items()
        if runner.held[lease].state is RunState.QUEUED and task.taken_at + task.fed_ns < now
        if has_gpus(runner.held[lease])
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
    """Checks that a shard which is handed back for a more urgent one loses none of its retries.

    Neither does one that is handed back because of a sick GPU.
    """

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
            elif report.code in (PREEMPTED, DISPLACED, GPU_SHORTAGE) and key in failures:
                is_sick = report.code == GPU_SHORTAGE
                self.reached[
                    "a shard left a sick GPU" if is_sick else f"a shard was {report.code}"
                ] += 1
                is_free = jobs[report.job].shards[report.shard].failures <= failures.pop(key)
                cause = "a sick GPU" if is_sick else "making way"
                require(is_free, f"{cause} costs no failure", report)
            elif report.what in ("replaced", "finished"):
                failures.pop(key, None)

    def on_killed(self, host: Host) -> None:
        self._failures.pop(host.index, None)
