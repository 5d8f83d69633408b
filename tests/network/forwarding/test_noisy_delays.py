"""Tests that the noise in the delays between daemons does not lead routes over a third node."""

import protocols
from meshd.core import Effect, FrameReceived, LinkReady, LinkUp, SendFrame, Started, TimerFired
from meshd.network.forwarding.neighbours import Neighbours
from protocols.link import Heartbeat, Instance
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from tests.core.trust.trust_policies import open_trust
from tests.network.forwarding.neighbours_harness import FINISH, L1, A, B, NeighboursHarness

NOW = 4 * FINISH
"""A time after the last planned contact, so that only standing links exist."""


def receive(b: NeighboursHarness, message: protocols.LinkMessage, now: Instant) -> list[Effect]:
    return b.neighbours.handle(FrameReceived(L1, protocols.LINK.encode(message)), now)


def delays(effects: list[Effect]) -> list[Duration]:
    return [effect.delay_ns for effect in effects if isinstance(effect, LinkReady)]


def linked(delay_ns: Duration, *, is_daemon: bool) -> tuple[NeighboursHarness, list[Duration]]:
    """Return a node whose handshake has measured this delay, and the delays that it signals."""
    b = NeighboursHarness(B)
    b.neighbours = Neighbours(B, B, b.router, b.router.cluster, open_trust(B), SECOND)
    b.neighbours.handle(Started(), NOW)
    b.neighbours.handle(LinkUp(L1, A, True), NOW)
    if is_daemon:
        receive(b, Instance("a"), NOW)
    return b, delays(b.hello(L1, NOW + 2 * delay_ns, standing=True, answers=NOW))


def test_only_a_delay_between_daemons_is_rounded_up_to_a_millisecond() -> None:
    assert linked(MILLISECOND // 4, is_daemon=True)[1] == [MILLISECOND]
    assert linked(3 * MILLISECOND, is_daemon=True)[1] == [3 * MILLISECOND]
    assert linked(MILLISECOND // 4, is_daemon=False)[1] == [MILLISECOND // 4]


def test_a_slow_handshake_is_corrected_although_the_link_is_never_silent() -> None:
    b, found = linked(9 * MILLISECOND, is_daemon=True)
    for now in range(NOW + SECOND // 10, NOW + 3 * SECOND, SECOND // 10):
        receive(b, Instance("a"), now)
        if any(isinstance(each, SendFrame) for each in b.neighbours.handle(TimerFired(), now)):
            later = now + 4 * MILLISECOND
            found += delays(receive(b, Heartbeat(later, now), later))
    assert found == [9 * MILLISECOND, 2 * MILLISECOND]
