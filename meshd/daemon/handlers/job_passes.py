"""Tells users which pass a shard waits for, and when its result is expected."""

from __future__ import annotations

from functools import cache
from typing import Literal

from meshd.daemon.api.schema.jobs import AwaitedPass
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time
from meshd.routing.tolerances import PLACEMENT
from meshd.scheduler.jobs.states import IDLE, JobStatus, JobView, Phase, ShardView
from meshd.scheduler.placement.forecast import Booking, Forecast
from protocols.types import Instant, JobId, NodeId


class PassOutlook:
    """The passes and arrivals of one job's shards, as they can be predicted at this moment."""

    def __init__(self, context: DaemonContext, sink: NodeId) -> None:
        broker = context.node.scheduler.coordinator.broker

        @cache
        def deferred(job: JobId) -> dict[int, tuple[NodeId, Booking]]:
            placed = broker.deferred(job)
            return {p.shard: (p.node, p.booking) for p in placed if p.node and p.booking}

        @cache
        def lacks_room(job: JobId) -> bool:
            active = context.node.scheduler.coordinator.store.running.get(job)
            full = active.lack_of_room if active else None
            return full is not None and full[0] == sink

        self._deferred = deferred
        self._lacks_room = lacks_room
        self._name_of = context.names.name_of
        self._forecast = Forecast(context.me, sink, context.node.router, context.clock.now())

    def of_shard(
        self, view: JobView, shard: ShardView
    ) -> tuple[AwaitedPass | None, Instant | None]:
        """Return the next pass that a leased shard needs, and when its result should arrive.

        The prediction of its placement holds, unless the shard has missed that pass already. No
        arrival is predicted while the sink has no room.
        """
        awaited, arrives_at = self._predict(view, shard)
        return awaited, None if self._lacks_room(view.job) else arrives_at

    def _predict(
        self, view: JobView, shard: ShardView
    ) -> tuple[AwaitedPass | None, Instant | None]:
        row = shard.row
        if deferred := self._deferred(view.job).get(shard.index):
            node, planned = deferred
            return self.of_run(node, planned, is_offered=False), planned.arrives_at
        if view.row.status is not JobStatus.RUNNING or row.phase in IDLE or row.holder is None:
            return None, None
        forecast = self._forecast
        booking = view.bookings[shard.index] if view.bookings else None
        if row.phase is Phase.FINISHED:
            awaited = self._awaited("result", row.holder, forecast.sink, forecast.now)
            return awaited, forecast.arrival(row.holder, forecast.sink, forecast.now)
        if booking is None:
            return self._awaited("result", row.holder, forecast.sink, forecast.now), None
        awaited = self.of_run(row.holder, booking, is_offered=row.phase is Phase.HELD)
        if booking.arrives_at > forecast.now:
            return awaited, booking.arrives_at
        return awaited, forecast.arrival(row.holder, forecast.sink, forecast.now)

    def of_run(self, node: NodeId, booking: Booking, *, is_offered: bool) -> AwaitedPass | None:
        """Return the next pass that a run needs. `is_offered` says that its node has the offer."""
        forecast = self._forecast
        if PLACEMENT.is_gap(booking.ready_at - forecast.now):
            purpose: Literal["offer", "inputs"] = "inputs" if is_offered else "offer"
            if awaited := self._awaited(
                purpose, forecast.me, node, max(forecast.now, booking.offer_at)
            ):
                return awaited
        is_held_up = PLACEMENT.is_gap(booking.arrives_at - booking.ends_at)
        if not is_held_up and booking.ends_at > forecast.now:
            return None
        return self._awaited("result", node, forecast.sink, max(forecast.now, booking.ends_at))

    def _awaited(
        self,
        purpose: Literal["offer", "inputs", "result"],
        source: NodeId,
        target: NodeId,
        at: Instant,
    ) -> AwaitedPass | None:
        """Return the first contact that a message waits for, or None if it waits for none."""
        route = self._forecast.route(source, target, at)
        for hop in route.hops if route else ():
            if PLACEMENT.is_gap(hop.depart - at):
                names = self._name_of(source), self._name_of(hop.node)
                return AwaitedPass(purpose, *names, format_time(hop.depart))
            source = hop.node
            at = hop.arrive
        return None
