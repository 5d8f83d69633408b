"""No altered message about surplus copies ends a node, or removes a copy without the right."""

import pytest
from msgspec import inspect as types
from msgspec.msgpack import encode

from meshd.scheduler.jobs.outputs.census import as_outputs
from meshd.scheduler.jobs.outputs.surplus_copies import _Comparison
from protocols.files import FILE_PORT, CheckCopies, CopiesChecked
from protocols.types import SECOND
from sim.world_options import WorldOptions
from tests.odd_peers.alterations import plain
from tests.odd_peers.scene import PORTS, Sample, alterations_in, deliver
from tests.scheduler.outputs.copy_worlds import counts, publishing

pytestmark = pytest.mark.long

NONCE = 7


@pytest.mark.parametrize(
    ("kind", "source", "destination", "copies_left"),
    [
        (CheckCopies, "c", "b", 1),
        (CheckCopies, "a", "b", 1),
        (CheckCopies, "b", "c", 1),
        (CopiesChecked, "a", "c", 1),
        (CopiesChecked, "b", "c", 0),
    ],
)
def test_only_the_makers_reply_removes_a_copy(monkeypatch, kind, source, destination, copies_left):
    monkeypatch.setitem(PORTS, kind, FILE_PORT)
    world = publishing(physics=WorldOptions(check_invariants=False))
    world.run_for(20 * SECOND)
    holder = world.node("c").publications
    page = tuple(holder.copies.shared_with(world.host("b").id))
    request = CheckCopies(NONCE, as_outputs(page))
    message = request if kind is CheckCopies else CopiesChecked(NONCE, 0, (page[0].name,))
    sample = Sample(kind, message, world.now, source, destination)
    for _, value in alterations_in(world).of(plain(message), types.type_info(kind)):
        # The holder waits for exactly this reply, even from a node that is not the file's partner.
        awaited = _Comparison(list(page), NONCE, must_repeat=False, page=page)
        holder.surplus._comparisons[world.host(source).id] = awaited
        deliver(world, sample, encode(value))
        world.run_for(SECOND // 10)
    assert counts(world) == [0, 1, copies_left]
