"""The lengths of waits: `Backoff` grows one with each retry, and `Pace` with the clock's speed."""

import math
from dataclasses import dataclass

from protocols.types import Duration

_STEPS_MAX = 62
"""Number of doublings after which even a nanosecond has grown to more than a century."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """Truncated exponential backoff. It has no state: its user counts the retries.

    Attributes:
        first_ns: The initial delay.
        limit_ns: The longest delay. By default, it is too long ever to be reached.
        factor: The factor by which each retry multiplies the delay.
    """

    first_ns: Duration
    limit_ns: Duration = 1 << _STEPS_MAX
    factor: int = 2

    def delay_ns(self, retries: int) -> Duration:
        """Return the delay after the given number of retries, which is `first_ns` for 0."""
        growth: int = self.factor ** min(retries, _STEPS_MAX)
        return min(self.first_ns * growth, self.limit_ns)


@dataclass(frozen=True, slots=True)
class Pace:
    """The factor by which waits for software are stretched when the mission clock runs fast.

    Under `--speed`, orbits move faster but computers do not. A wait for software, such as for an
    answer, a handshake or a disk, is therefore defined in real time and passed through `stretch`.
    A wait that follows the orbits or must fit in a pass is in mission time, and is not stretched:
    a predicted delay, a search for a contact, a service's turn or a job's deadline.
    """

    factor: int = 1

    @classmethod
    def from_speed(cls, speed: float) -> Pace:
        """Return the pace of a clock that runs at `speed` times real time. It shortens no wait."""
        return cls(math.ceil(max(1.0, speed)))

    def stretch(self, wait_ns: Duration) -> Duration:
        """Return the mission time that leaves software at least `wait_ns` of real time."""
        return wait_ns * self.factor

    def slowed(self, multiplier: int) -> Pace:
        """Return the pace whose waits are `multiplier` times as long."""
        return Pace(self.factor * multiplier)

    def real_ns(self, mission_ns: Duration) -> Duration:
        """Return the real time in which some mission time passes: the inverse of `stretch`."""
        return mission_ns // self.factor


REAL_TIME = Pace()
"""The pace of a clock that runs no faster than real time, and of every simulated node."""
