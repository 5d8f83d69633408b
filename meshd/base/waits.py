"""The lengths of waits: `Backoff` makes a delay grow with each retry."""

from __future__ import annotations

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
