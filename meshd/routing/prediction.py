"""The path that a router predicts for a packet, with the time of each hop."""

from __future__ import annotations

from dataclasses import dataclass

from protocols.types import Duration, Instant, NodeId


@dataclass(frozen=True, slots=True)
class PredictedHop:
    """One hop of a predicted path: it leaves at `depart` and reaches `node` at `arrive`."""

    node: NodeId
    depart: Instant
    arrive: Instant


@dataclass(frozen=True, slots=True)
class Prediction:
    """The predicted path of a packet that is ready to leave `source` at `at`."""

    at: Instant
    source: NodeId
    hops: tuple[PredictedHop, ...]
    is_estimate: bool = False
    """Whether no path is known yet, so that the only hop stands for an estimate of the whole."""

    @property
    def arrive(self) -> Instant:
        return self.hops[-1].arrive if self.hops else self.at

    @property
    def travel_ns(self) -> Duration:
        """The total time that the packet spends on links."""
        return sum(hop.arrive - hop.depart for hop in self.hops)

    @property
    def wait_ns(self) -> Duration:
        """The total time for which the packet waits for contacts."""
        return self.arrive - self.at - self.travel_ns

    @property
    def path(self) -> tuple[NodeId, ...]:
        return (self.source, *(hop.node for hop in self.hops))
