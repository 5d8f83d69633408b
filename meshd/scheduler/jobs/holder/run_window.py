"""Limits how many shards a node runs at once after it has lacked memory or tasks.

The limit works like a congestion window. A shortage shrinks it to the runs that have survived, and
each run that ends unharmed widens it by one. Time alone widens it only on an idle node, because a
new run could otherwise make the kernel kill a long one again and again.
"""

from meshd.base.waits import Backoff
from meshd.core import ProblemsFound
from meshd.core.shortage import SHORTAGES
from protocols.types import SECOND, Instant

CLOSED_BACKOFF = Backoff(SECOND, 15 * SECOND)
"""Time for which a node takes no shard after a shortage that no run has survived."""

RELIEF_NS = 20 * SECOND
"""Time after a shortage from which the window widens, and after which an idle node forgets it."""


class RunWindow:
    """The number of shards that may run at once, which is `slots` unless `code` is set."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.size = slots
        self.code = ""
        """The code of the shortage that limits the node, or "" if none does."""
        self._closures = 0
        """Number of times in a row that the window has closed."""
        self._relief_at: Instant = 0
        self.review_at: Instant | None = None
        """The time at which to call `wake`, or None."""

    @property
    def is_closed(self) -> bool:
        return bool(self.code) and not self.size

    def refusal(self, held: int) -> str:
        """Return the code with which a node that has `held` unfinished shards declines one, or "".

        It queues one shard for each that may run, since its bids do not allow for the window.
        """
        return self.code if held >= 2 * self.size else ""

    def on_shortage(self, code: str, survivors: int, now: Instant) -> None:
        """Shrink the window to the number of shards that still run."""
        self.code = code
        self.size = min(self.size, survivors)
        self._relief_at = self.review_at = now + RELIEF_NS
        if not self.size:
            self.review_at = now + CLOSED_BACKOFF.delay_ns(self._closures)
            self._closures += 1

    def on_run_ended(self, now: Instant) -> None:
        """Widen the window after a run that has not been harmed, if the shortage is long past."""
        self._closures = 0
        if now >= self._relief_at:
            self.size += 1
            self.review_at = now + RELIEF_NS
            if self.size >= self._slots:
                self._forget()

    def wake(self, now: Instant, *, is_idle: bool) -> bool:
        """Open a closed window for one shard, or an idle node's for all. Return whether it did."""
        if self.review_at is None or now < self.review_at:
            return False
        self.review_at = now + RELIEF_NS
        if self.is_closed:
            self.size = 1
        elif is_idle:
            self._forget()
        else:
            return False
        return True

    def _forget(self) -> None:
        self.code = ""
        self.size = self._slots
        self._closures = 0
        self.review_at = None

    def problems(self) -> ProblemsFound:
        """Return the signal that tells the node's health reports of the present state."""
        if not self.code:
            return ProblemsFound("shortage", ())
        detail = f"{SHORTAGES[self.code]}, so it runs fewer shards at once"
        return ProblemsFound("shortage", ((self.code, detail),))
