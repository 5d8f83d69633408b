"""Tests of what a sender is told while it waits for the receipt of a letter."""

from types import SimpleNamespace

from meshd.client.machine import ClientMachine
from meshd.client.receipts import await_receipt


def test_a_missing_route_is_reported_once_during_the_wait() -> None:
    stuck = {"letter": "1", "state": "sending", "obstacle": "no route to b"}
    answers = iter([stuck, stuck, {"letter": "1", "state": "delivered"}])
    client = SimpleNamespace(get=lambda path, query: next(answers), machine=ClientMachine())
    client.patient = lambda extra_s: client
    warnings: list[str] = []
    answer, _ = await_receipt(client, stuck | {"obstacle": ""}, "b", "inbox", warnings.append)
    assert (answer["state"], warnings) == ("delivered", ["no route to b"])
