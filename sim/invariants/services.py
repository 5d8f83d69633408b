"""Invariants of stateful services: each state derives from the previous one, and is never
undone.
"""

from meshd.core import Effect, Note
from meshd.node.subscribers import Part
from meshd.scheduler.jobs.identity import service_of
from meshd.scheduler.services.service import SERVICE_ROW, Service, ServiceRow
from protocols.types import Instant
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive


class ServiceContinuity(Invariant):
    """Checks after each event that a node's services advance by one turn at a time."""

    triggers = (Part.SERVICES,)
    effect_triggers = (Note,)

    def __post_init__(self) -> None:
        self._rows: dict[tuple[int, str], ServiceRow] = {}
        self._answered: dict[tuple[int, str, Instant], int] = {}
        """The latest turn whose answer was reported, per (host, service name, start time)."""

    def after_event(self, host: Host, step: Step) -> None:
        for service in host.running.services.view():
            key = (host.index, service.name)
            row = service.row
            before = self._rows.get(key)
            if row is before:
                continue
            if before is not None and before.begun_at == row.begun_at:
                self._followed(host, service, before)
            _check_single_turn(host, service)
            self._rows[key] = row

    def _followed(self, host: Host, service: Service, before: ServiceRow) -> None:
        """Check that a service advanced by at most one turn, computed from the previous state."""
        row = service.row
        name = service.name
        self.reached["a service was handed over"] += row.node not in (before.node, None)
        require(row.turn - before.turn in (0, 1), "a service takes one turn at a time", name, row)
        if row.turn == before.turn:
            require(
                row.state == before.state, "a service's state changes only with a turn", name, row
            )
            return
        assert host.node is not None and row.maker is not None
        view = host.node.scheduler.coordinator.find(row.maker)
        require(view is not None, "a service's state was produced by a job", name, row)
        assert view is not None
        given = view.row.spec.shards[0].input
        require(
            given == before.state, "a service's state derives from the previous state", name, row
        )

    def on_effect(self, host: Host, effect: Effect) -> None:
        if not isinstance(effect, Note) or effect.code != "service-answered":
            return
        name = str(effect.fields["service"])
        turn = int(effect.fields["turn"])
        row = SERVICE_ROW.decode(host.rows[SERVICE_ROW.prefix + name])
        key = (host.index, name, row.begun_at)
        require(row.turn >= turn, "a service's reported answer is on disk", name, turn, row)
        fresh = turn >= self._answered.get(key, 0)
        fresh = fresh or waive(self.reached, Waiver.LOST_SERVICE, "jobs" in host.waived)
        require(fresh, "the state of a service never goes back", name, turn)
        self._answered[key] = turn

    def on_killed(self, host: Host) -> None:
        """Forget a crashed node's in-memory service state, because it resumes from its disk."""
        for key in [key for key in self._rows if key[0] == host.index]:
            del self._rows[key]


def _check_single_turn(host: Host, service: Service) -> None:
    """Check that a service's only running jobs are its current turn and that turn's
    standby copy.
    """
    own = [service.row.job, service.standby.job if service.standby else None]
    for name, job in host.running.scheduler.coordinator.store.jobs.items():
        if not job.has_ended and service_of(name, job.row.spec) == service.name:
            require(name in own, "two turns of a service never run at once", name, own)
