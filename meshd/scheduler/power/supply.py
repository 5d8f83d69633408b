"""The interface through which a node checks that it has the power and cooling to run a shard.

`PowerSupply` is the interface. `Mains` implements it without limits, and `SolarSupply` in
`solar_supply.py` implements it for a satellite with a battery.
"""

from collections.abc import Container
from typing import NamedTuple, Protocol

from protocols.record import Power, PowerForecast
from protocols.types import Duration, Instant


class Usage(NamedTuple):
    """The energy that one run of a shard consumed, in joules."""

    energy_j: float
    battery_j: float
    """The part of `energy_j` that the battery supplied."""


class PowerSupply(Protocol):
    """Admission control and accounting for the power and cooling that running shards need."""

    def begin(
        self, run: str, estimate_ns: Duration, now: Instant, slots: int = 1, gpu_share: float = 0.0
    ) -> float | None:
        """Try to admit the run with id `run`, which is expected to take `estimate_ns`.

        The run draws the power of `slots` slots, and of its `gpu_share` of the node's GPUs. Return
        the speed at which it may start now (1 is full speed), or None if it must wait.
        """
        ...

    def end(self, run: str, now: Instant) -> Usage | None:
        """Record that a run has ended, and return its energy use, or None if it was not metered."""
        ...

    def set_replica_load(self, slots: float, now: Instant, gpu_share: float = 0.0) -> None:
        """Record that model replicas draw the power of `slots` slots from now on.

        Their `gpu_share` of the node's GPUs counts as busy for as much of the time as a slot is.
        """
        ...

    def gauges(self, now: Instant) -> tuple[float, float] | None:
        """Return the state of charge, from 0 to 1, and the temperature in kelvins.

        The result is None on mains power. No state changes.
        """
        ...

    def earliest(
        self,
        estimate_ns: Duration,
        now: Instant,
        slots: int = 1,
        without: Container[str] = (),
        gpu_share: float = 0.0,
    ) -> Instant | None:
        """Return the earliest start time for one more shard, or None if it cannot be predicted.

        Args:
            slots: The number of slots whose power the shard draws.
            without: The ids of runs that are assumed to stop now.
            gpu_share: The shard's share of the node's GPUs, from `GpuDemand.share_of`.
        """
        ...

    def affordable_ns(self, now: Instant) -> Duration | None:
        """Return a run time in one slot for which there is power now, or None if it is ample."""
        ...

    @property
    def shortage(self) -> str:
        """The reason why a shard was last delayed or stopped: "low-charge", "too-hot" or ""."""
        ...

    def over_budget(self, now: Instant) -> tuple[str, ...]:
        """Return the ids of the runs that must stop now to protect the battery or limit heat."""
        ...

    def next_deadline(self) -> Instant | None:
        """Return when to retry a waiting shard, call `over_budget` or save the state, if ever."""
        ...

    def reported(self, now: Instant) -> tuple[float, Power | None]:
        """Return the speed and the power reserve that the node publishes for placement.

        The reserve is None on mains power.
        """
        ...

    def forecast(self, now: Instant, end: Instant) -> PowerForecast | None:
        """Return how `reported` will change until `end` at most, if no work starts.

        The result is None while work runs or power is ample. A forecast that still holds is
        returned again, whatever `end` is.
        """
        ...

    def row(self, now: Instant) -> bytes | None:
        """Return the serialized power state if it is due to be saved to disk, otherwise None."""
        ...

    def restore(self, row: bytes | None, now: Instant) -> None:
        """Restore the state at startup from the last saved `row`, which is None if there
        is none.
        """
        ...


class Mains:
    """A `PowerSupply` without limits or metering, for a ground station or a laptop."""

    def begin(
        self, run: str, estimate_ns: Duration, now: Instant, slots: int = 1, gpu_share: float = 0.0
    ) -> float | None:
        return 1.0

    def end(self, run: str, now: Instant) -> Usage | None:
        return None

    def set_replica_load(self, slots: float, now: Instant, gpu_share: float = 0.0) -> None:
        """Do nothing, because mains power is not metered."""

    def gauges(self, now: Instant) -> tuple[float, float] | None:
        return None

    def earliest(
        self,
        estimate_ns: Duration,
        now: Instant,
        slots: int = 1,
        without: Container[str] = (),
        gpu_share: float = 0.0,
    ) -> Instant | None:
        return now

    def affordable_ns(self, now: Instant) -> Duration | None:
        return None

    @property
    def shortage(self) -> str:
        return ""

    def over_budget(self, now: Instant) -> tuple[str, ...]:
        return ()

    def next_deadline(self) -> Instant | None:
        return None

    def reported(self, now: Instant) -> tuple[float, Power | None]:
        return 1.0, None

    def forecast(self, now: Instant, end: Instant) -> PowerForecast | None:
        return None

    def row(self, now: Instant) -> bytes | None:
        return None

    def restore(self, row: bytes | None, now: Instant) -> None:
        """Do nothing, because mains power has no state to restore."""
