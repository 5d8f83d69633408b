"""Finds the predicted gaps in contact that the stream to an executor's worker would not survive."""

from meshd.routing.router import Router
from protocols.stream import SILENCE_MAX_NS
from protocols.types import SECOND, Duration, Instant, NodeId

PREDICTION_NS = 5 * SECOND
"""Time for which a prediction is reused, because each one costs several path searches."""

WINDOWS_MAX = 16
"""Maximum number of consecutive exchange windows that one prediction examines."""


class LongGaps:
    """Predicts, from the router's exchange windows, the gaps that outlast a stream's timeout.

    Args:
        horizon_ns: The mission time ahead within which gaps are looked for.
        speed: The rate of mission time against real time, in which streams time out.
    """

    def __init__(self, me: NodeId, router: Router, horizon_ns: Duration, speed: float) -> None:
        self._me = me
        self._router = router
        self._horizon_ns = horizon_ns
        self._timeout_ns = round(SILENCE_MAX_NS * speed)
        self._until: Instant = 0
        self._gaps: dict[NodeId, tuple[Instant, Duration] | None] = {}
        """The start and the length of the next long gap of each node that was asked about."""

    def is_known(self, node: NodeId) -> bool:
        """Return whether a prediction for a node is at hand."""
        return node in self._gaps

    def reason(self, node: NodeId, now: Instant, ahead_ns: Duration) -> str:
        """Describe a node's long gap if it has begun or begins within `ahead_ns`, or return ""."""
        if now >= self._until:
            self._until = now + PREDICTION_NS
            self._gaps.clear()
        if node not in self._gaps:
            self._gaps[node] = None if node == self._me else self._next_gap(node, now)
        gap = self._gaps[node]
        if gap is None or gap[0] > now + ahead_ns:
            return ""
        return (
            f"it {'is' if gap[0] <= now else 'will soon be'} out of contact for "
            f"{gap[1] / SECOND:.0f} s or more, which is longer than a stream's timeout"
        )

    def _next_gap(self, node: NodeId, now: Instant) -> tuple[Instant, Duration] | None:
        router = self._router
        at = now
        for _ in range(WINDOWS_MAX):
            window = router.exchange_window(node, at)
            length_ns = window.begin - at + window.wait_ns
            if at > now and router.plan_end and router.predict(self._me, node, at) is None:
                length_ns = router.plan_end - at  # The last contact of the plan has ended.
            # The length of a gap within a pass is a guess, so the stream's own timeout decides.
            if length_ns >= self._timeout_ns and not (at == now and router.is_missing(node, now)):
                return at, length_ns
            following = window.begin if window.begin > at else window.finish
            if following is None or following > self._until + self._horizon_ns:
                break
            at = max(following, at + 1)
        return None
