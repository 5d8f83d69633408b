"""The invariant that the jobs of a revoked node are cancelled."""

from __future__ import annotations

from meshd.core import TimerFired
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class RevokedJobs(Invariant):
    """Checks that a coordinator goes on with no job whose origin it knows to be revoked."""

    triggers = (TimerFired,)

    def after_event(self, host: Host, step: Step) -> None:
        for job in host.running.scheduler.coordinator.store.running.values():
            reason = host.running.trust.distrust_reason(job.row.home or host.id)
            is_trusted = reason != "certificate-revoked"
            require(is_trusted, "a revoked node's job is cancelled", host.name, job.name)
