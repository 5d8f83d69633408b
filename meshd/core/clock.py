"""The event by which a driver tells a node that its clock has been set."""

from dataclasses import dataclass

from protocols.types import Duration


@dataclass(frozen=True, slots=True)
class ClockStepped:
    """A report that mission time has just jumped forward although no time has passed.

    A driver delivers it before any other event at the new time. Sleep is not a step, and a step
    backwards restarts the node instead.
    """

    by_ns: Duration
