"""The mission clock of a daemon, which is UTC or a simulated time that processes can share."""

import ctypes
import math
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from protocols.errors import InputError
from protocols.types import MINUTE, SECOND, Duration, Instant

_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
"""The origin from which instants are counted, 1970-01-01 00:00 UTC."""

_WITH_SLEEP = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""The id of a monotonic system clock that keeps running while the machine is suspended."""

_TIME_ERROR = 5
"""The result by which ntp_adjtime(2) reports an unsynchronised clock (see sys/timex.h)."""

_TIMEX_BYTES = 512
"""A buffer size that is large enough for `struct timex` on every platform."""

SLEW_MAX_NS = MINUTE
"""The largest backward step of UTC that the clock absorbs by slewing (running slower).

Other nodes reject statements whose timestamps are further in the future than this.
"""

STEP_MIN_NS = SECOND
"""Size above which a forward step of UTC is reported to the node."""


def monotonic_with_sleep_ns() -> int:
    """Return monotonic time in nanoseconds, including time spent suspended, on Linux and macOS.

    `time.monotonic_ns` stops while the machine is suspended.
    """
    return time.clock_gettime_ns(_WITH_SLEEP)


class MissionClock:
    """A clock that never runs backwards and reads `epoch + (real - anchor_real) * speed`.

    With no epoch and a speed of 1, the clock follows UTC. It follows a forward step at once, and
    absorbs a backward step by running at half speed until UTC has caught up. It does not follow a
    backward step larger than `SLEW_MAX_NS`, which `is_lost` reports. `stepped_ns` tells a
    forward step from time that has passed, also in sleep.

    With any other setting, UTC is read once and real time then advances with the monotonic clock.
    Processes that use the same epoch, anchor and speed share the same mission time.

    Args:
        epoch: The mission time at the anchor. By default it equals the anchor.
        speed: The number of mission seconds per real second.
        anchor_real: The real time at which mission time equals `epoch`. The default is now.

    Raises:
        InputError: "bad-speed" if the speed is not a finite, positive number.
    """

    def __init__(
        self,
        epoch: Instant | None = None,
        speed: float = 1.0,
        anchor_real: Instant | None = None,
        *,
        time_ns: Callable[[], int] = time.time_ns,
        monotonic_ns: Callable[[], int] = monotonic_with_sleep_ns,
    ) -> None:
        if not (math.isfinite(speed) and speed > 0):
            raise InputError("bad-speed", f"the speed is {speed}; it must be more than 0")
        self._monotonic_ns = monotonic_ns
        self._time_ns = time_ns
        self._last_monotonic = monotonic_ns()
        self._last_real = time_ns()
        self._stepped_ns: Duration = 0
        self.follows_utc = epoch is None and speed == 1
        anchor = self._last_real if anchor_real is None else anchor_real
        self.epoch: Instant = anchor if epoch is None else epoch
        self.anchor_real: Instant = anchor
        self.speed = speed
        # Use an exact fraction: float rounding at today's timestamps could set time back by 64 ns.
        self._numerator, self._denominator = float(speed).as_integer_ratio()

    def now(self) -> Instant:
        """Return the current mission time in nanoseconds."""
        since_anchor = self.real() - self.anchor_real
        return self.epoch + since_anchor * self._numerator // self._denominator

    def real(self) -> Instant:
        """Return real time in nanoseconds since 1970, adjusted so that it never decreases."""
        monotonic = self._monotonic_ns()
        passed_ns = monotonic - self._last_monotonic
        real = self._last_real + passed_ns
        if self.follows_utc:
            utc = self._time_ns()
            if utc - real > STEP_MIN_NS:
                # The process may have been stopped between the two readings.
                self._stepped_ns += max(0, utc - real - (self._monotonic_ns() - monotonic))
            if real - utc <= SLEW_MAX_NS:
                real = max(utc, real - passed_ns // 2)
            self._last_monotonic = monotonic
            self._last_real = real
        return real

    def stepped_ns(self) -> Duration:
        """Return the sum of all forward steps over `STEP_MIN_NS`, up to the latest reading."""
        return self._stepped_ns

    def ahead_ns(self) -> Duration:
        """Return how far this clock is ahead of the system's UTC, or 0 if it does not
        follow UTC.
        """
        return max(0, self.real() - self._time_ns()) if self.follows_utc else 0

    def is_lost(self) -> bool:
        """Return whether UTC has been set back by more than `SLEW_MAX_NS`, too far to slew."""
        return self.ahead_ns() > SLEW_MAX_NS

    def real_seconds_until(self, instant: Instant) -> float:
        """Return the real seconds until a mission time, rounded up, or 0 if it has passed."""
        wait = instant - self.now()
        if wait <= 0:
            return 0.0
        return math.nextafter(-(-wait * self._denominator // self._numerator) / SECOND, math.inf)


def is_synchronised() -> bool:
    """Return False if the kernel reports an unsynchronised clock through ntp_adjtime(2).

    The result is True if the clock is synchronised or its state cannot be queried.
    """
    library = ctypes.CDLL(None)
    ask = getattr(library, "ntp_adjtime", None) or getattr(library, "adjtimex", None)
    return ask is None or ask(ctypes.create_string_buffer(_TIMEX_BYTES)) != _TIME_ERROR


def parse_instant(text: str) -> Instant:
    """Convert an ISO 8601 time with a time zone to nanoseconds since 1970.

    Raises:
        InputError: "bad-time" if the text is malformed or has no time zone.
    """
    try:
        moment = datetime.fromisoformat(text.strip())
    except ValueError as error:
        raise _bad_time(text, str(error)) from error
    if moment.tzinfo is None:
        raise _bad_time(text, "it has no time zone")
    return (moment - _UNIX_EPOCH) // timedelta(microseconds=1) * 1000


def parse_epoch(text: str) -> tuple[Instant, Instant | None]:
    """Parse `MISSION[@REAL]` into the mission epoch and its real-time anchor.

    The anchor is None if `@REAL` is omitted.

    Raises:
        InputError: "bad-time" if either part is not an ISO 8601 time with a time zone.
    """
    mission, at, real = text.partition("@")
    return parse_instant(mission), parse_instant(real) if at else None


def format_epoch(mission: Instant, real: Instant) -> str:
    """Format a mission epoch and its real-time anchor as `MISSION@REAL`, to the microsecond."""
    moments = (_UNIX_EPOCH + timedelta(microseconds=ns // 1000) for ns in (mission, real))
    return "@".join(moment.isoformat().replace("+00:00", "Z") for moment in moments)


def system_time_text() -> str:
    """Return the time of the system clock in ISO 8601, in UTC and to the second."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def _bad_time(text: str, why: str) -> InputError:
    return InputError(
        "bad-time", f"{text!r} is not a time: {why}. Write it as 2026-03-20T12:00:00Z"
    )
