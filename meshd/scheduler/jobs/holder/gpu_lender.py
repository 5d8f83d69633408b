"""Answers the claims on a node's GPUs, withdraws the sick ones, and probes those with backoff."""

from meshd.base.timers import Timers
from meshd.base.waits import Backoff, Pace
from meshd.core import (
    Effect,
    GpuProbed,
    GpusChanged,
    GpusClaimed,
    GpusReleased,
    GrantGpus,
    ProbeGpu,
    ProblemsFound,
)
from meshd.core.gpus import GPU_REFUSALS, GPU_SHORTAGE, RESIDENT_CLAIM
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.placement.gpu_pool import GpuLoan
from protocols.types import MINUTE, SECOND, Instant

PROBE_BACKOFF = Backoff(5 * SECOND, 5 * MINUTE)
"""Delay before a withdrawn GPU is probed. It is reset once the GPU has worked for its maximum."""


class GpuLender:
    """Changes which of a node's GPUs its shards can have, and hands back the shards that lose out.

    A replica gets its answer in `GrantGpus`, and is refused at once unless only shards are in its
    way. A resident program waits for as long as it takes, and reads its claim in the pool.
    """

    def __init__(self, runner: ShardRunner, pace: Pace) -> None:
        self._runner = runner
        self._pace = pace
        self.pool = runner.schedule.gpus
        self._probes: Timers[int] = Timers()
        self._retries: dict[int, int] = {}
        """Number of probes that each GPU has had since it last worked for long."""
        self._healed_at: dict[int, Instant] = {}

    def next_deadline(self) -> Instant | None:
        return self._probes.next_deadline()

    def wake(self, now: Instant) -> list[Effect]:
        return [ProbeGpu(device) for device in self._probes.pop_due(now)]

    def on_event(self, event: GpuProbed | GpusClaimed | GpusReleased, now: Instant) -> list[Effect]:
        """Record a GPU's health, or the beginning or end of a claim."""
        claims = self.pool.claims
        effects: list[Effect] = []
        match event:
            case GpuProbed(device=device, fault=fault):
                if fault:
                    effects = self._withdraw(device, fault, now)
                elif self.pool.faults.pop(device, None):
                    self._probes.set(device, None)
                    self._healed_at[device] = now
                effects.append(self._problems())
            case GpusClaimed(claim=name, demand=demand, operator=operator):
                if not self.pool.has_claim(name, demand):
                    claims[name] = GpuLoan(demand, operator)
            case GpusReleased(claim=name):
                claims.pop(name, None)
        effects += self._settle(now)
        # This also counts the power of the claimed GPUs, and starts the shards that now fit.
        return [*effects, *self._runner.on_replica_load(0, now, "gpus"), GpusChanged()]

    def settle_waiting(self, now: Instant) -> list[Effect]:
        """Let the claims that wait have the GPUs that shards have returned."""
        is_settled = all(claim.is_granted for claim in self.pool.claims.values())
        return [] if is_settled else self._settle(now)

    def _settle(self, now: Instant) -> list[Effect]:
        """Grant the claims that have room now, and reserve the next free GPUs for the others."""
        pool = self.pool
        effects: list[Effect] = []
        waiting = {name: claim for name, claim in pool.claims.items() if not claim.is_granted}
        for name, claim in waiting.items():
            _, claim.devices = pool.soonest(claim)
            claim.is_granted = bool(pool.choose(claim))
            if name.startswith(RESIDENT_CLAIM):
                effects += [GpusChanged()] if claim.is_granted else []
            elif claim.is_granted:
                effects.append(GrantGpus(name, claim.grant))
            elif code := pool.refusal(claim):
                del pool.claims[name]
                effects.append(GrantGpus(name, None, f"{GPU_REFUSALS[code]} [{code}]"))
        self._runner.schedule.recount_gpus()
        return effects + self._runner.hand_back_stranded(now)

    def _withdraw(self, device: int, fault: str, now: Instant) -> list[Effect]:
        """Take a GPU out of use. It stays lent until the processes that have it have ended."""
        healed_at = self._healed_at.pop(device, now)
        if now - healed_at >= self._pace.stretch(PROBE_BACKOFF.limit_ns):
            del self._retries[device]
        self.pool.faults[device] = fault
        if device not in self._probes:
            retries = self._retries.get(device, 0)
            self._retries[device] = retries + 1
            self._probes.set(device, now + self._pace.stretch(PROBE_BACKOFF.delay_ns(retries)))
        effects: list[Effect] = []
        for name, claim in self.pool.claims.items():
            if claim.is_granted and device in claim.devices and not claim.is_withdrawn:
                claim.is_withdrawn = True
                if not name.startswith(RESIDENT_CLAIM):
                    reason = f"GPU {device} is withdrawn: {fault} [{GPU_SHORTAGE}]"
                    effects.append(GrantGpus(name, None, reason))
        return effects

    def _problems(self) -> ProblemsFound:
        faults = sorted(self.pool.faults.items())
        detail = "; ".join(f"GPU {device} is withdrawn: {fault}" for device, fault in faults)
        return ProblemsFound("gpus", ((GPU_SHORTAGE, detail),) if detail else ())
