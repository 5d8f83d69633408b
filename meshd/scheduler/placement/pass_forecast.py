"""Predicts the next pass that a shard needs, and when its result arrives."""

from typing import Literal, NamedTuple

from meshd.cluster.tolerances import PLACEMENT
from meshd.scheduler.placement.forecast import Booking, Forecast
from protocols.types import Instant, NodeId


class NextPass(NamedTuple):
    """The first contact that a message or a blob of a shard waits for."""

    carries: Literal["offer", "inputs", "result"]
    source: NodeId
    target: NodeId
    begins_at: Instant


class PassForecast:
    """The passes and arrivals of the shards that have one sink, as predicted at one moment."""

    def __init__(self, forecast: Forecast) -> None:
        self._forecast = forecast

    def of_result(self, node: NodeId) -> NextPass | None:
        """Return the next pass that a result needs which leaves a node now."""
        return self._awaited("result", node, self._forecast.sink, self._forecast.now)

    def arrival(self, node: NodeId, booking: Booking | None) -> Instant | None:
        """Return when a result should reach the sink: as booked, unless it has missed that pass."""
        forecast = self._forecast
        if booking and booking.arrives_at > forecast.now:
            return booking.arrives_at
        return forecast.arrival(node, forecast.sink, forecast.now)

    def of_run(self, node: NodeId, booking: Booking, *, is_offered: bool) -> NextPass | None:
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
    ) -> NextPass | None:
        """Return the first contact that a message waits for, or None if it waits for none."""
        route = self._forecast.route(source, target, at)
        for hop in route.hops if route else ():
            if PLACEMENT.is_gap(hop.depart - at):
                return NextPass(purpose, source, hop.node, hop.depart)
            source = hop.node
            at = hop.arrive
        return None
