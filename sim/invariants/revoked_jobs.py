"""The invariant that the jobs of a revoked node are cancelled."""

from operator import attrgetter

from meshd.core import TimerFired
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class RevokedJobs(Invariant):
    """Checks that a coordinator goes on with no job whose origin it knows to be revoked."""

    triggers = (TimerFired,)

    def after_event(self, host: Host, step: Step) -> None:
        jobs = host.running.scheduler.coordinator.store.running
        if not jobs:
            return
        one_per_origin = dict(zip(map(attrgetter("row.home"), jobs.values()), jobs, strict=True))
        for origin, job in one_per_origin.items():
            reason = host.running.trust.distrust_reason(origin or host.id)
            is_trusted = reason != "certificate-revoked"
            require(is_trusted, "a revoked node's job is cancelled", host.name, job)
