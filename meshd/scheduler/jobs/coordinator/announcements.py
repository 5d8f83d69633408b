"""The progress of one job's finished rows towards its sink, and the silence of that sink."""

from dataclasses import dataclass

from protocols.types import SECOND, Duration, Instant


class Announcements:
    """Records what has been sent and answered about each result, until its row changes phase."""

    def __init__(self) -> None:
        self.rows: dict[int, Announcement] = {}
        self._unanswered: dict[int, Instant] = {}
        """The time of the first unanswered announcement of each row, oldest first."""
        self.heard_at: Instant = 0
        """Time from which the sink's silence counts, such as that of its latest message."""

    @property
    def silent_since(self) -> Instant | None:
        """Time since which the sink owes an answer to an announcement, or None if it owes none."""
        first = next(iter(self._unanswered.values()), None)
        return None if first is None else max(first, self.heard_at)

    def of(self, number: int) -> Announcement:
        """Return the record of a finished row, which begins with the first call."""
        if number not in self.rows:
            self.rows[number] = Announcement()
        return self.rows[number]

    def on_sent(self, number: int, trip_ns: Duration, now: Instant) -> None:
        """Record that a row's result was announced to the sink, which is `trip_ns` away."""
        self._unanswered.setdefault(number, now)
        row = self.rows[number]
        row.sent_at = now
        row.arrives_at = now + trip_ns
        row.count += 1

    def on_lost(self, number: int) -> None:
        """Let the holder's next renewal repeat an announcement, without counting the lost one."""
        row = self.of(number)
        row.sent_at = 0
        row.count = max(0, row.count - 1)

    def on_answered(self, number: int, *, is_stored: bool = False) -> None:
        """Record that the sink is fetching a row's result, or has stored it."""
        self._unanswered.pop(number, None)
        if number in self.rows:
            self.rows[number].count = 0
            self.rows[number].is_stored = is_stored

    def put_off(self, number: int, retry_at: Instant) -> None:
        """Announce a row's result anew at `retry_at`. Its holder keeps it meanwhile."""
        self.on_answered(number)
        row = self.of(number)
        row.sent_at = 0
        row.retry_at = retry_at

    def excuse_sink(self, now: Instant) -> None:
        """Count the sink's silence from `now`, because it has been heard or could not be."""
        self.heard_at = now

    def on_new_sink(self, now: Instant) -> None:
        """Announce all results anew."""
        self.heard_at = now
        for number in self.rows:
            self.put_off(number, 0)

    def forget(self, number: int) -> None:
        self._unanswered.pop(number, None)
        self.rows.pop(number, None)


@dataclass(slots=True)
class Announcement:
    """The announcements of one result, and the publication of its files that may precede them."""

    asked_at: Instant | None = None
    """Time at which the holder was last asked to publish the run's files, or None."""
    is_published: bool = False
    is_stored: bool = False
    """Whether the sink has the result, so that only the guardians' commit is missing."""
    count: int = 0
    """Number of announcements since the sink last answered one."""
    sent_at: Instant = 0
    """Time of the last announcement, or 0 if one is needed."""
    arrives_at: Instant = 0
    """Arrival time of the last announcement, as predicted when it was sent."""
    retry_at: Instant = 0
    """Time before which the result is not announced again to a sink that had no room."""
    was_sink_sick: bool = False
    """Whether the sink's disk was sick when the announcement was last considered."""

    def follow_sink(self, *, is_sick: bool) -> None:
        """End the backoff once the sink says that its disk is sound again."""
        if self.was_sink_sick and not is_sick:
            self.retry_at = 0
        self.was_sink_sick = is_sick

    def is_pending(self, trip_ns: Duration, patience_ns: Duration, now: Instant) -> bool:
        """Return whether a result announcement was sent to the sink and has not timed out yet.

        An announcement sent during a planned gap in connectivity arrives when the gap ends. If the
        gap ends early, the timeout shrinks too: the sink's reply may have been dropped, because the
        sink did not see a route that would arrive in time either.

        Args:
            trip_ns: The one-way delay to the sink, as predicted now.
            patience_ns: Time that the sink is given to reply, on top of the round trip.
        """
        if now < self.retry_at:
            return True
        if now + trip_ns + SECOND > self.arrives_at:
            trip_ns = self.arrives_at - self.sent_at
        return self.sent_at > 0 and now < self.sent_at + 2 * trip_ns + patience_ns
