"""Decides whether a node is in contact, from the delay that a router predicts for it.

A predicted delay is a *gap* if it exceeds a `Tolerance`, and a node behind a gap is out of contact.
The tolerances differ because their users pay differently for waiting and for giving up. They are
all listed here. Other modules only ask whether a predicted delay outlasts one of their timeouts.
"""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from meshd.base.waits import Pace
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration


@dataclass(frozen=True, slots=True)
class Tolerance:
    """The longest predicted delay with which a node still counts as in contact."""

    limit_ns: Duration

    def is_gap(self, delay_ns: Duration) -> bool:
        """Return whether a predicted delay puts a node out of contact."""
        return delay_ns > self.limit_ns

    def are_gaps(self, delays_ns: NDArray[np.int64]) -> NDArray[np.bool_]:
        """Return `is_gap` for each of many delays."""
        return delays_ns > self.limit_ns

    def stretched(self, pace: Pace) -> Tolerance:
        """Return the tolerance of a caller whose own timeouts are stretched by `pace`."""
        return Tolerance(pace.stretch(self.limit_ns))


NO_WAIT = Tolerance(0)
"""Raft's tolerance. Its timeouts leave out the waits for contacts, so each one needs an excuse."""

MULTIPATH = Tolerance(100 * MILLISECOND)
"""Tolerance of a blob's further paths. Congestion control would take a longer wait for a queue."""

PROMPT = Tolerance(SECOND)
"""Tolerance of code that takes silence for failure, or that promises a prompt answer.

It applies to suspicions, lease renewals, receipts of letters, reports of standing jobs and notices
of outages. Their timeouts are a few seconds, of which a longer wait would take too much.
"""

PLACEMENT = Tolerance(2 * SECOND)
"""Tolerance of placement and of file listings, which ask a node in contact and await its answer.

Placement applies it to the whole one-way delay, including light time. A node beyond it is not
probed, and is judged by a forecast of its passes.
"""

TRANSFER = Tolerance(10 * SECOND)
"""Tolerance of blobs, streams and letters, whose packets sit out a wait as short as a handover."""

STEADY = Tolerance(30 * SECOND)
"""Tolerance of choices that are costly to revise: a job's guardians and a blob's pending requests.

A commit may have to wait this long for its quorum.
"""

CLOCK_TOLERANCE_NS = 60 * SECOND
"""Largest difference between the clocks of two nodes that costs no work and no message."""

UNROUTED_RETRY_NS = 10 * MINUTE
"""Interval at which a missing route is sought although a `RoutesChanged` will announce it.

It is a safety net for the routes that a step of the clock brings back.
"""

PASS_TOLERANCE_NS = 120 * SECOND + CLOCK_TOLERANCE_NS
"""Time by which a pass may begin or end earlier or later than predicted, by a node's own clock."""

PASS_HORIZON_NS = 20 * MINUTE
"""Time before and after a predicted gap in which the connection to a node counts as a pass.

It is longer than any pass in low Earth orbit. Silence further from a gap is taken for a failure.
"""
