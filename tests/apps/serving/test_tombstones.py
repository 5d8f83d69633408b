"""The table of ended models, and the order of model ids."""

import pytest

from meshd.apps.serving.logic import tombstones
from meshd.apps.serving.logic.tombstones import REVOKED, Tombstone, Tombstones, new_model_id
from protocols.serve import ControlTerm
from protocols.types import MILLISECOND, NodeId


def tombstone(model: int, reason: str = "") -> Tombstone:
    return Tombstone(ControlTerm(model, 1, NodeId("a"), NodeId("a"), is_stopped=True), reason)


def test_a_later_model_has_a_higher_id_whatever_its_random_part() -> None:
    now = 1_800_000_000_000 * MILLISECOND
    assert new_model_id(now, (1 << 62) - 1) < new_model_id(now + MILLISECOND, 0) < 1 << 62


def test_the_first_reason_stays_and_the_oldest_tombstone_goes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tombstones, "TOMBSTONES_MAX", 2)
    table = Tombstones()
    added = [tombstone(3), tombstone(1), tombstone(1, REVOKED), tombstone(2)]
    assert list(map(table.add, added)) == [True, True, False, True]
    assert table.all == [tombstone(1), tombstone(2)]
