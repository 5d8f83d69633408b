"""Predicts whether a new letter will expire before it arrives."""

from meshd.core import LetterPosted
from meshd.orbits.sky.timescale import format_time
from meshd.routing.router import Router
from protocols.types import SECOND, Instant, NodeId


def why_too_late(router: Router, me: NodeId, posted: LetterPosted, now: Instant) -> str:
    """Explain why a letter that is posted at `now` will expire first, or return "".

    The result is also "" if the router cannot tell, because the route has failed and may return, or
    because the letter outlives the contact plan. Queues are ignored. The call changes none of the
    router's decisions, so it may be made between events.
    """
    expires_at = now + posted.lifetime_ns
    route = router.predict(me, posted.destination, now, len(posted.body))
    if route is not None:
        if route.arrive < expires_at:
            return ""
        delay_s = (route.arrive - now) / SECOND
        return f"its predicted arrival is in {delay_s:g} s, at {format_time(route.arrive)}"
    end = router.plan_end
    if end is not None and expires_at <= end and router.needs_longer_plan(posted.destination, now):
        return f"the contact plan, which ends at {format_time(end)}, has no route for it"
    return ""
