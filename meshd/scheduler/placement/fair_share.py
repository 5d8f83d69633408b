"""The recent use of the mesh by each user of one coordinator, as in Slurm's fair share."""

from protocols.types import MINUTE, Duration, Instant

HALF_LIFE_NS = 30 * MINUTE
"""Interval at which every user's recorded use is halved."""

USERS_MAX = 4_096
"""Maximum number of users whose use is recorded. The one with the least use is forgotten."""


class FairShare:
    """Sums the slot time that each user has been granted, with exponential decay."""

    def __init__(self) -> None:
        self._used_ns: dict[str, Duration] = {}
        self._period = 0

    def charge(self, user: str, work_ns: Duration, now: Instant) -> None:
        """Add the slot time of a shard to its user's use. A negative time is a refund."""
        self._decay(now)
        self._used_ns[user] = max(0, self._used_ns.get(user, 0) + work_ns)
        if len(self._used_ns) > USERS_MAX:
            del self._used_ns[min(self._used_ns, key=self._used_ns.__getitem__)]

    def used_ns(self, user: str) -> Duration:
        """Return a user's recent use. It is meaningful only beside that of other users."""
        return self._used_ns.get(user, 0)

    def is_owed(self, user: str) -> bool:
        """Return whether another user has recently had more than twice as much."""
        return 2 * self.used_ns(user) < max(self._used_ns.values(), default=0)

    def _decay(self, now: Instant) -> None:
        period = now // HALF_LIFE_NS
        if period > self._period:
            halvings = period - self._period
            halved = ((user, used_ns >> halvings) for user, used_ns in self._used_ns.items())
            self._used_ns = {user: used_ns for user, used_ns in halved if used_ns}
        self._period = period
