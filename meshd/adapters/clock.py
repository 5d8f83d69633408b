"""The mission clock of a daemon: UTC, or simulated time that several processes share."""

from __future__ import annotations

import ctypes
import math
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from protocols.errors import InputError
from protocols.types import MINUTE, SECOND, Duration, Instant

_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_WITH_SLEEP = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_TIME_ERROR = 5  # sys/timex.h
_TIMEX_BYTES = 512  # more than a struct timex has anywhere

SLEW_MAX_NS = MINUTE
"""A step back that is waited out. Other nodes refuse statements from further ahead."""


def monotonic_with_sleep_ns() -> int:
    """Unlike `time.monotonic_ns` it goes on while the machine sleeps, on Linux and on macOS."""
    return time.clock_gettime_ns(_WITH_SLEEP)


class MissionClock:
    """`now` = epoch + (real - anchor) * speed, and never goes back.

    Without an epoch and at speed 1 it follows UTC: forward at once; back by running at half its
    speed until UTC has caught up, unless it `is_lost`. Otherwise real time is UTC as read once,
    continued by the monotonic clock. `epoch` None starts at real time; `anchor_real` None anchors
    there too.
    Processes with the same epoch, anchor and speed share one mission time.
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
        self.follows_utc = epoch is None and speed == 1
        anchor = self._last_real if anchor_real is None else anchor_real
        self.epoch: Instant = anchor if epoch is None else epoch
        self.anchor_real: Instant = anchor
        self.speed = speed
        # Exact integers: a float loses 64 ns at today's date, and could go back by as much.
        self._up, self._down = float(speed).as_integer_ratio()

    def now(self) -> Instant:
        """Mission time."""
        since_anchor = self.real() - self.anchor_real
        return self.epoch + since_anchor * self._up // self._down

    def real(self) -> Instant:
        """Real time, which never goes back."""
        monotonic = self._monotonic_ns()
        passed_ns = monotonic - self._last_monotonic
        real = self._last_real + passed_ns
        if self.follows_utc:
            utc = self._time_ns()
            if real - utc <= SLEW_MAX_NS:
                real = max(utc, real - passed_ns // 2)
            self._last_monotonic = monotonic
            self._last_real = real
        return real

    def ahead_ns(self) -> Duration:
        """How far it is ahead of the UTC that it follows."""
        return max(0, self.real() - self._time_ns()) if self.follows_utc else 0

    def is_lost(self) -> bool:
        """Whether UTC was set back by more than is waited out."""
        return self.ahead_ns() > SLEW_MAX_NS

    def real_seconds_until(self, instant: Instant) -> float:
        """Real seconds until a mission instant (0 when past), rounded up."""
        wait = instant - self.now()
        if wait <= 0:
            return 0.0
        return math.nextafter(-(-wait * self._down // self._up) / SECOND, math.inf)


def is_synchronised() -> bool:
    """Whether the kernel holds its clock for synchronised (ntp_adjtime(2)), or will not say."""
    library = ctypes.CDLL(None)
    ask = getattr(library, "ntp_adjtime", None) or getattr(library, "adjtimex", None)
    return ask is None or ask(ctypes.create_string_buffer(_TIMEX_BYTES)) != _TIME_ERROR


def parse_instant(text: str) -> Instant:
    """Nanoseconds of an ISO 8601 time that states its zone. InputError "bad-time"."""
    try:
        moment = datetime.fromisoformat(text.strip())
    except ValueError as error:
        raise _bad_time(text, str(error)) from error
    if moment.tzinfo is None:
        raise _bad_time(text, "it states no zone")
    return (moment - _UNIX_EPOCH) // timedelta(microseconds=1) * 1000


def parse_epoch(text: str) -> tuple[Instant, Instant | None]:
    """`MISSION[@REAL]`: the start of the mission and, if given, its real instant.

    InputError "bad-time".
    """
    mission, at, real = text.partition("@")
    return parse_instant(mission), parse_instant(real) if at else None


def format_epoch(mission: Instant, real: Instant) -> str:
    """What `parse_epoch` reads, to the microsecond."""
    moments = (_UNIX_EPOCH + timedelta(microseconds=ns // 1000) for ns in (mission, real))
    return "@".join(moment.isoformat().replace("+00:00", "Z") for moment in moments)


def _bad_time(text: str, why: str) -> InputError:
    return InputError(
        "bad-time", f"{text!r} is not a time: {why}. Write it as 2026-03-20T12:00:00Z"
    )
