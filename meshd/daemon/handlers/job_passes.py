"""Tells users which pass a shard waits for, and when its result is expected."""

from functools import cache

from meshd.daemon.api.schema.jobs import AwaitedPass
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.states import IDLE, JobStatus, JobView, Phase, ShardView
from meshd.scheduler.placement.forecast import Booking, Forecast
from meshd.scheduler.placement.pass_forecast import NextPass, PassForecast
from protocols.types import Instant, JobId, NodeId


class PassOutlook:
    """The passes and arrivals of one job's shards, as they can be predicted at this moment."""

    def __init__(self, context: DaemonContext, sink: NodeId) -> None:
        broker = context.node.scheduler.broker

        @cache
        def deferred(job: JobId) -> dict[int, tuple[NodeId, Booking]]:
            placed = broker.deferred(job)
            return {p.shard: (p.node, p.booking) for p in placed if p.node and p.booking}

        @cache
        def lacks_room(job: JobId) -> bool:
            active = context.node.scheduler.catalogue.running.get(job)
            full = active.lack_of_room if active else None
            return full is not None and full[0] == sink

        self._deferred = deferred
        self._lacks_room = lacks_room
        self._context = context
        forecast = Forecast(context.me, sink, context.node.router, context.clock.now())
        self._passes = PassForecast(forecast)

    def of_shard(
        self, view: JobView, shard: ShardView
    ) -> tuple[AwaitedPass | None, Instant | None]:
        """Return the next pass that a leased shard needs, and when its result should arrive.

        The prediction of its placement holds, unless the shard has missed that pass already. No
        arrival is predicted while the sink has no room.
        """
        awaited, arrives_at = self._predict(view, shard)
        arrives_at = None if self._lacks_room(view.job) else arrives_at
        return describe_pass(self._context, awaited), arrives_at

    def _predict(self, view: JobView, shard: ShardView) -> tuple[NextPass | None, Instant | None]:
        row = shard.row
        if deferred := self._deferred(view.job).get(shard.index):
            node, planned = deferred
            return self._passes.of_run(node, planned, is_offered=False), planned.arrives_at
        if view.row.status is not JobStatus.RUNNING or row.phase in IDLE or row.holder is None:
            return None, None
        passes = self._passes
        booking = view.bookings[shard.index] if view.bookings else None
        if row.phase is Phase.FINISHED:
            return passes.of_result(row.holder), passes.arrival(row.holder, None)
        if booking is None:
            return passes.of_result(row.holder), None
        awaited = passes.of_run(row.holder, booking, is_offered=row.phase is Phase.HELD)
        return awaited, passes.arrival(row.holder, booking)


def describe_pass(context: DaemonContext, awaited: NextPass | None) -> AwaitedPass | None:
    """Return a pass as the API shows it, with the names of its nodes."""
    if awaited is None:
        return None
    names = context.names.name_of(awaited.source), context.names.name_of(awaited.target)
    return AwaitedPass(awaited.carries, *names, format_time(awaited.begins_at))
