"""Tests that links follow the contact plan and carry messages only after their handshake."""

import msgspec
import pytest

import protocols
from meshd.base.waits import Pace
from meshd.core import (
    CloseLink,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkLost,
    LinkReady,
    LinkUp,
    MessageReceived,
    Note,
    OpenLink,
    Persist,
    SendFrame,
    StandingLinkRequested,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.network.forwarding import neighbours as limits
from meshd.network.forwarding.dialing import DialBackoff
from meshd.network.forwarding.handshake import REFUSALS_MAX, LinkRefusals
from meshd.network.forwarding.neighbours import Neighbours
from protocols.forward import Accepted
from protocols.link import FEATURES, VERSION, Bye, Hello
from protocols.outage import OutageSchedule, PlannedOutage
from protocols.types import MILLISECOND, SECOND, NodeId, PacketId
from tests.core.trust.trust_policies import open_trust
from tests.network.forwarding.neighbours_harness import (
    BEGIN,
    FINISH,
    L1,
    L2,
    T0,
    A,
    B,
    NeighboursHarness,
)
from tests.routing.new_routers import router_and_cluster


def test_lower_node_dials_when_the_contact_begins() -> None:
    harness = NeighboursHarness(A)
    assert harness.first == []
    assert harness.wake() == (BEGIN, [OpenLink(B, ("/at/B",))])


def test_higher_node_waits_and_then_dials_too() -> None:
    """The lower node may be refusing to dial because of a certificate that has since been
    renewed.
    """
    harness = NeighboursHarness(B)
    assert harness.wake() == (BEGIN, [])
    missed = LinkLost(None, A, False, "not-dialled")
    assert harness.wake() == (BEGIN + 8 * SECOND, [missed, OpenLink(A, ("/at/A",))])


def test_contact_under_way_is_dialled_at_once() -> None:
    assert NeighboursHarness(A, begin=T0).first == [OpenLink(B, ("/at/B",))]


def test_link_closes_when_the_contact_ends() -> None:
    harness = NeighboursHarness(A)
    harness.wake()
    harness.ready(L1, BEGIN)
    ended = [CloseLink(L1, "contact-ended"), LinkLost(L1, B, True, "contact-ended")]
    assert harness.wake() == (FINISH, ended)


def test_a_confirmed_closure_is_reviewed_once() -> None:
    harness = NeighboursHarness(A)
    harness.wake()
    harness.ready(L1, BEGIN)
    reviews = []
    planned_peers = harness.router.planned_peers
    harness.router.planned_peers = lambda now: reviews.append(now) or planned_peers(now)
    harness.wake()
    assert harness.neighbours.handle(LinkDown(L1, "contact-ended"), FINISH) == []
    assert reviews == [FINISH]


def test_a_link_that_is_refused_at_the_instant_of_a_review_starts_the_wait_for_a_dial() -> None:
    harness = NeighboursHarness(B)
    harness.neighbours.handle(LinkUp(L1, A, False), BEGIN)
    assert harness.wake() == (BEGIN, [])
    assert CloseLink(L1, "version-mismatch") in harness.hello(L1, BEGIN, version=1)
    harness.neighbours.handle(LinkDown(L1, "version-mismatch"), BEGIN)
    assert harness.neighbours.next_deadline() == BEGIN + 8 * SECOND


def test_both_ends_greet_and_the_answer_measures_the_delay() -> None:
    harness = NeighboursHarness(A)
    (greeting,) = harness.neighbours.handle(LinkUp(L1, B, True), BEGIN)
    assert isinstance(greeting, SendFrame)
    assert protocols.LINK.decode(greeting.frame) == Hello(
        VERSION, A, "A", "given", "given", False, BEGIN, 0, None, FEATURES
    )
    (answer,) = harness.hello(L1, BEGIN + SECOND, answers=0, sent_at=BEGIN - 7)
    assert isinstance(answer, SendFrame)
    reply = protocols.LINK.decode(answer.frame)
    assert isinstance(reply, Hello) and reply.answers == BEGIN - 7
    effects = harness.hello(L1, BEGIN + 2 * SECOND, answers=BEGIN)
    assert effects == [LinkReady(L1, B, True, SECOND)]
    assert harness.hello(L1, BEGIN + 3 * SECOND, answers=BEGIN) == []


@pytest.mark.parametrize(
    ("changes", "code"),
    [({"node": NodeId("Z")}, "id-mismatch"), ({"version": VERSION + 1}, "version-mismatch")],
)
def test_wrong_hello_closes_the_link(changes: dict[str, object], code: str) -> None:
    harness = NeighboursHarness(A)
    harness.neighbours.handle(LinkUp(L1, B, True), BEGIN)
    note, close = harness.hello(L1, BEGIN, **changes)
    assert isinstance(note, Note) and note.code == code
    assert close == CloseLink(L1, code)


def test_a_hello_of_version_1_is_refused_with_an_explanation() -> None:
    """The frame is the first test vector from version 1 of the protocol specification."""
    old = bytes.fromhex(
        "99a568656c6c6f01d934313244334b6f6f574134586f70314a6154334d487877594d6b436570597376346950"
        "566f704d5877437a35694859644266655342a3616461a433663261a677616c6b6572c2cf1886999c36a1800000"
    )
    harness = NeighboursHarness(A)
    ada = NodeId("12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB")
    harness.neighbours.handle(LinkUp(L1, ada, True), BEGIN)
    note, close = harness.neighbours.handle(FrameReceived(L1, old), BEGIN)
    assert isinstance(note, Note) and note.code == "version-mismatch"
    assert "version 1" in str(note.fields["message"]) and "same meshd" in str(
        note.fields["message"]
    )
    assert close == CloseLink(L1, "version-mismatch")


def test_a_refused_peer_that_supports_bye_gets_the_reason() -> None:
    harness = NeighboursHarness(A)
    harness.neighbours.handle(LinkUp(L1, B, True), BEGIN)
    _, farewell, close = harness.hello(L1, BEGIN, version=VERSION + 1, features=("bye", "of later"))
    assert isinstance(farewell, SendFrame) and close == CloseLink(L1, "version-mismatch")
    bye = protocols.LINK.decode(farewell.frame)
    assert isinstance(bye, Bye) and bye.code == "version-mismatch"
    other = NeighboursHarness(B)
    other.neighbours.handle(LinkUp(L1, A, False), BEGIN)
    note, close = other.neighbours.handle(FrameReceived(L1, farewell.frame), BEGIN)
    assert isinstance(note, Note) and "run the same meshd" in str(note.fields["message"])
    assert close == CloseLink(L1, "refused-there")
    assert [(r.node, r.code) for r in other.neighbours.refusals.view()] == [(A, bye.code)]
    other.ready(L2, BEGIN + SECOND)
    assert other.neighbours.refusals.view() == ()


def test_refusals_are_bounded() -> None:
    refusals = LinkRefusals()
    for number in range(REFUSALS_MAX + 5):
        refusals.record(NodeId(f"n{number}"), Bye("no", ""), T0)
    assert next(refusal.node for refusal in refusals.view()) == "n5"
    assert len(refusals.view()) == REFUSALS_MAX


def test_a_later_minor_version_links_with_this_one() -> None:
    """A hello with fields and features unknown to this version still completes the handshake."""
    harness = NeighboursHarness(A)
    harness.neighbours.handle(LinkUp(L1, B, True), BEGIN)
    fields = ["hello", VERSION, B, "", "", "", False, BEGIN, BEGIN, None, ["bye", "x"]]
    fields += [None, None, "more", 7]
    frame = msgspec.msgpack.encode(fields)
    effects = harness.neighbours.handle(FrameReceived(L1, frame), BEGIN)
    assert effects == [LinkReady(L1, B, True, 0)]


def test_message_before_hello_closes_the_link() -> None:
    harness = NeighboursHarness(A)
    harness.neighbours.handle(LinkUp(L1, B, True), BEGIN)
    frame = protocols.LINK.encode(Accepted(PacketId("p"), 1))
    note, close = harness.neighbours.handle(FrameReceived(L1, frame), BEGIN)
    assert isinstance(note, Note) and note.code == "no-hello"
    assert close == CloseLink(L1, "no-hello")
    assert harness.neighbours.handle(FrameReceived(L1, frame), BEGIN) == []  # the link is closed


def test_message_after_hello_is_passed_on_and_a_broken_one_closes() -> None:
    harness = NeighboursHarness(A)
    harness.ready(L1, BEGIN)
    message = Accepted(PacketId("p"), 1)
    frame = protocols.LINK.encode(message)
    effects = harness.neighbours.handle(FrameReceived(L1, frame), BEGIN)
    assert effects == [MessageReceived(L1, B, message)]
    (note,) = harness.neighbours.handle(FrameReceived(L1, b"\x91\xa1x"), BEGIN)
    assert isinstance(note, Note) and note.code == "unknown-message"
    _, close, lost = harness.neighbours.handle(FrameReceived(L1, b"\xc1"), BEGIN)
    assert close == CloseLink(L1, "bad-message")
    assert lost == LinkLost(L1, B, False, "bad-message")


def test_silent_link_is_closed_after_ten_seconds() -> None:
    harness = NeighboursHarness(B)
    harness.neighbours.handle(LinkUp(L1, A, False), BEGIN)
    assert harness.wake() == (BEGIN, [])
    assert harness.wake() == (BEGIN + 10 * SECOND, [CloseLink(L1, "no-hello")])


def test_back_off_doubles_and_is_bounded() -> None:
    harness = NeighboursHarness(A)
    at, _ = harness.wake()
    waits = []
    for _ in range(7):
        note, lost = harness.neighbours.handle(LinkFailed(B, "dial-refused"), at)
        assert isinstance(note, Note) and note.code == "link-failed"
        assert lost == LinkLost(None, B, False, "dial-refused")
        before = at
        at, effects = harness.wake()
        waits.append((at - before) / SECOND)
        assert effects == [OpenLink(B, ("/at/B",))]
    assert waits == [0.5, 1, 2, 4, 8, 8, 8]


def test_the_back_off_scales_with_the_speed_of_the_clock() -> None:
    """A 0.5 s backoff lasts 30 s of mission time if the clock runs at 60 times real time."""
    retries = DialBackoff(Pace(60))
    for wait in (30, 60, 120, 240, 480, 480):
        retries.failed(B, T0, excluded=False)
        assert retries.is_waiting(B, T0 + wait * SECOND - 1)
        assert not retries.is_waiting(B, T0 + wait * SECOND)


def test_unanswered_dial_fails_after_fifteen_seconds_and_is_made_again_at_once() -> None:
    harness = NeighboursHarness(A)
    harness.wake()
    at, effects = harness.wake()
    assert at == BEGIN + 15 * SECOND
    assert effects[-2:] == [LinkLost(None, B, False, "dial-timeout"), OpenLink(B, ("/at/B",))]


def test_the_time_of_a_hanging_dial_counts_as_waiting() -> None:
    harness = NeighboursHarness(A)
    at, _ = harness.wake()
    for _ in range(8):  # enough failures for the backoff to reach its 8 s cap
        at += 10 * SECOND
        effects = harness.neighbours.handle(LinkFailed(B, "dial-timeout"), at)
        assert effects[-1] == OpenLink(B, ("/at/B",))


def test_greeting_ends_the_back_off() -> None:
    harness = NeighboursHarness(A)
    at, _ = harness.wake()
    for _ in range(4):
        harness.neighbours.handle(LinkFailed(B, "dial-refused"), at)
        at, _ = harness.wake()
    harness.ready(L1, at)
    harness.neighbours.handle(LinkDown(L1, "peer-closed"), at)
    assert harness.neighbours.next_deadline() == at + 500 * MILLISECOND


def test_failed_dial_does_not_lose_a_link_the_other_end_made() -> None:
    harness = NeighboursHarness(A)
    harness.wake()
    harness.ready(L1, BEGIN)
    (note,) = harness.neighbours.handle(LinkFailed(B, "too-many-links"), BEGIN)
    assert isinstance(note, Note) and note.code == "link-failed"
    assert harness.neighbours.ready_link(B) == L1


def test_second_link_takes_over_from_the_first() -> None:
    harness = NeighboursHarness(A)
    harness.ready(L1, BEGIN)
    harness.neighbours.handle(LinkUp(L2, B, False), BEGIN)
    assert harness.hello(L2, BEGIN) == []
    effects = harness.neighbours.handle(LinkDown(L1, "peer-closed"), BEGIN)
    assert effects == [LinkReady(L2, B, True, 0)]


def test_standing_link_is_kept_outside_contacts_and_over_restarts() -> None:
    harness = NeighboursHarness(B)
    persist, dial = harness.neighbours.handle(StandingLinkRequested(A, "/x"), T0)
    assert (persist, dial) == (
        Persist("standing/A", b"/x"),
        OpenLink(A, ("/x", "/at/A")),
    )
    harness.neighbours.handle(LinkUp(L1, A, True), T0)
    assert harness.hello(L1, T0) == [LinkReady(L1, A, False, 0)]
    assert harness.wake() == (BEGIN, [])
    assert harness.wake() == (FINISH, [])
    restarted = Neighbours(B, "B", *router_and_cluster(B), open_trust(B))
    assert restarted.handle(Started(rows=(("standing/A", b"/x"),)), T0) == [OpenLink(A, ("/x",))]


def test_unwanted_standing_link_is_closed_and_not_dialled_again() -> None:
    harness = NeighboursHarness(B)
    harness.neighbours.handle(StandingLinkRequested(A, "/x"), T0)
    harness.neighbours.handle(LinkUp(L1, A, True), T0)
    harness.hello(L1, T0)
    assert harness.neighbours.handle(StandingLinkRequested(A, "", wanted=False), T0) == [
        Persist("standing/A", None),
        CloseLink(L1, "disconnected"),
        LinkLost(L1, A, False, "disconnected"),
        Persist("disconnected/A", b"%d" % T0),
    ]
    assert harness.wake() == (BEGIN, [])


def test_standing_link_that_is_unwanted_inside_a_contact_gives_way_to_the_planned_one() -> None:
    harness = NeighboursHarness(A, begin=T0)
    assert harness.first == [OpenLink(B, ("/at/B",))]
    harness.neighbours.handle(StandingLinkRequested(B, "/x"), T0)
    harness.neighbours.handle(LinkUp(L1, B, True), T0)
    assert harness.hello(L1, T0) == [LinkReady(L1, B, False, 0)]
    assert harness.neighbours.handle(StandingLinkRequested(B, "", wanted=False), T0) == [
        Persist("standing/B", None),
        CloseLink(L1, "disconnected"),
        LinkLost(L1, B, False, "disconnected"),
        Persist("disconnected/B", b"%d" % T0),
        OpenLink(B, ("/at/B",)),
    ]


def test_failure_of_an_unwanted_dial_does_not_spin() -> None:
    harness = NeighboursHarness(B, begin=T0)
    harness.neighbours.handle(StandingLinkRequested(A, "/x"), T0)
    harness.neighbours.handle(StandingLinkRequested(A, "", wanted=False), T0)
    harness.neighbours.handle(LinkFailed(A, "dial-refused"), T0)
    times = [harness.wake()[0] for _ in range(3)]
    assert T0 < times[0] < times[1] < times[2]


def test_a_standing_link_keeps_its_good_address_and_learns_a_new_one() -> None:
    """A wrong address given to `connect` does not replace a working one.

    A peer that has moved is dialled at the address learned through gossip.
    """
    harness = NeighboursHarness(B)
    harness.neighbours.handle(StandingLinkRequested(A, "/good"), T0)
    harness.neighbours.handle(LinkUp(L1, A, True, "/good"), T0)
    harness.hello(L1, T0)
    effects = harness.neighbours.handle(StandingLinkRequested(A, "/wrong"), T0)
    assert effects == [Persist("standing/A", b"/good\n/wrong")]
    harness.neighbours.handle(LinkDown(L1, "peer-closed"), T0)
    at, effects = harness.wake()
    assert effects == [OpenLink(A, ("/good", "/wrong", "/at/A"))]
    effects = harness.neighbours.handle(LinkUp(L1, A, True, "/at/A"), at)
    assert effects[-1] == Persist("standing/A", b"/at/A\n/good\n/wrong")
    effects = harness.neighbours.handle(StandingLinkRequested(A, "/wrong", wanted=False), at)
    assert effects == [Persist("standing/A", b"/at/A\n/good")]


def test_addresses_of_a_standing_link_are_bounded() -> None:
    harness = NeighboursHarness(B)
    for number in range(9):
        harness.neighbours.handle(StandingLinkRequested(A, f"/{number}"), T0)
    assert harness.neighbours._wanted.view() == {A: ("/8", "/7", "/6", "/5")}


def test_standing_links_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STANDING_MAX", 2)
    harness = NeighboursHarness(A)
    for name in "XY":
        assert len(harness.neighbours.handle(StandingLinkRequested(NodeId(name), "/x"), T0)) == 2
    refusal = harness.neighbours.handle(StandingLinkRequested(NodeId("Z"), "/x"), T0)
    assert refusal == [Note("standing-full", {"node": "Z", "max": 2})]


def test_a_young_link_ends_with_its_contact_though_another_follows() -> None:
    harness = NeighboursHarness(A, next_begin=FINISH + SECOND)
    harness.ready(L1, FINISH - SECOND // 5)
    effects = harness.neighbours.handle(TimerFired(), FINISH)
    assert CloseLink(L1, "contact-ended") in effects


def test_a_node_that_stalls_through_a_gap_does_not_keep_the_link_of_the_earlier_contact() -> None:
    harness = NeighboursHarness(A, next_begin=FINISH + SECOND)
    harness.ready(L1, BEGIN)
    effects = harness.neighbours.handle(TimerFired(), FINISH + 2 * SECOND)
    assert effects[:2] == [CloseLink(L1, "contact-ended"), LinkLost(L1, B, True, "contact-ended")]


def test_a_link_that_is_dialled_early_waits_for_its_contact() -> None:
    harness = NeighboursHarness(B)
    harness.ready(L1, BEGIN - SECOND)
    assert harness.neighbours.handle(TimerFired(), BEGIN - SECOND // 2) == []
    assert harness.neighbours.ready_link(A) == L1


def test_a_clock_that_steps_back_out_of_an_outage_leaves_no_timer_in_the_past() -> None:
    harness = NeighboursHarness(A)
    schedule = OutageSchedule(B, "", 0, (PlannedOutage(FINISH, 2 * FINISH),))
    harness.router.cluster.outages.handle(StatementAccepted(B, schedule, FINISH), FINISH)
    harness.wake()
    harness.ready(L1, BEGIN)
    at, _ = harness.wake()
    assert at == FINISH
