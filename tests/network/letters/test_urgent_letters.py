"""An urgent letter overtakes ordinary ones, within limits that protect control traffic."""

import pytest

from meshd.core import LetterPosted, LetterSettled
from meshd.network.letters.outbox import URGENT_BYTES_MAX, URGENT_LETTERS_MAX
from protocols.priority import Priority
from protocols.types import HOUR, SECOND, PacketId
from sim import Simulation
from tests.network.letters.letter_node import T0, A, B, LetterNode, letter_of


def post_urgent(node, name, body=b"ship", stream=""):
    event = LetterPosted(PacketId(name), B, "inbox", body, HOUR, stream, is_urgent=True)
    return node.do(node.machine.handle(event, T0))


def test_a_restart_keeps_a_letter_urgent_and_sends_it_first():
    a = LetterNode(A)
    a.post("a-routine")
    post_urgent(a, "b-urgent")
    a.restart(T0)
    sent = [(letter_of(offer).id, offer.priority) for offer in a.wake()[1]]
    assert sent == [("b-urgent", Priority.CONTROL), ("a-routine", Priority.INTERACTIVE)]


def test_a_large_urgent_letter_is_refused():
    a = LetterNode(A)
    assert post_urgent(a, "fits", bytes(URGENT_BYTES_MAX))
    assert not post_urgent(a, "large", bytes(URGENT_BYTES_MAX + 1))
    assert a.reported[-1] == LetterSettled(PacketId("large"), B, "urgent-too-large")


def test_undelivered_urgent_letters_are_limited_even_across_a_restart():
    a = LetterNode(A)
    offers = [post_urgent(a, f"u{number}")[0] for number in range(URGENT_LETTERS_MAX)]
    a.restart(T0)
    assert not post_urgent(a, "more")
    assert a.reported[-1] == LetterSettled(PacketId("more"), B, "urgent-full")
    assert a.post("routine")
    (receipt,) = LetterNode(B).get(offers[0], A)
    a.get(receipt, B)
    assert post_urgent(a, "more")


def test_an_urgent_letter_keeps_its_place_in_a_stream():
    a = LetterNode(A)
    b = LetterNode(B)
    (first,) = a.post("first", stream="s")
    (second,) = post_urgent(a, "second", stream="s")
    b.get(second, A)
    assert b.unread == []
    b.get(first, A)
    assert b.unread == ["first", "second"]


def test_receipts_of_a_backlog_do_not_postpone_the_retry_of_a_lost_urgent_letter():
    a = LetterNode(A)
    (routine,) = a.post("routine")
    post_urgent(a, "urgent")
    due = a.machine.outbox.view()[1].wake_at
    (receipt,) = LetterNode(B).get(routine, A)
    a.get(receipt, B, due - SECOND)
    assert a.machine.next_deadline() == due


def passes(*ends):
    return [
        {"between": ends, "from": f"{minute}m", "to": f"{minute + 1}m", "rate_bps": "32kb/s"}
        for minute in (0, 5, 10, 15, 20)
    ]


@pytest.mark.long
@pytest.mark.parametrize("urgent", [True, False])
def test_only_an_urgent_letter_passes_the_backlog_of_a_relay_that_restarts(urgent):
    scenario = {
        "members": ["sat", "relay", "ground"],
        "cables": [{"between": ["sat", "relay"]}],
        "contacts": passes("relay", "ground"),
        "duration": "30m",
    }
    with Simulation(scenario) as mesh:
        mesh.run_for("90s")
        for _ in range(20):
            mesh.post("sat", "ground", 20_000)
        mesh.run_for("10s")
        letter = mesh.post("sat", "ground", 6, urgent=urgent)
        mesh.run_for("10s")
        mesh.do({"do": "kill", "nodes": ["sat"]})
        mesh.do({"do": "kill", "nodes": ["relay"], "for": "10s"})
        mesh.run_for("5m")
        assert (mesh.letter(letter).arrived_at is not None) == urgent


@pytest.mark.long
def test_the_receipt_of_an_urgent_letter_passes_a_backlog_in_its_own_direction():
    scenario = {
        "members": ["sat", "ground"],
        "contacts": passes("sat", "ground"),
        "duration": "30m",
    }
    with Simulation(scenario) as mesh:
        mesh.run_for("90s")
        for _ in range(20):
            mesh.post("sat", "ground", 20_000)
        mesh.client("ground").send("sat", b"look north", urgent=True)
        assert mesh.now_s < 6 * 60
