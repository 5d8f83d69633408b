"""Letters that pile up for dead receivers leave room for those to a live one."""

import pytest

from meshd.network.letters import quotas
from meshd.network.letters.outbox import URGENT_LETTERS_MAX
from meshd.network.letters.quotas import LetterQuotas
from protocols.bounds import LETTER_BYTES_MAX
from protocols.errors import MeshError
from protocols.letter import Letter
from protocols.types import NodeId, PacketId
from sim import Simulation


def fill(outbox: LetterQuotas, node: str, size: int) -> int:
    """Add letters to a node until one is refused, and return how many were accepted."""
    letter = Letter(PacketId("x"), "pictures", bytes(size), 0, "")
    for count in range(quotas.LANE_LETTERS_MAX + 1):
        if not outbox.can_send(NodeId(node), letter.port, size):
            return count
        outbox.add(NodeId(node), letter)
    raise AssertionError("no letter was refused")


@pytest.mark.parametrize(("size", "lane"), [(1, 1_024), (LETTER_BYTES_MAX, 343)])
def test_the_backlogs_of_eighty_receivers_leave_room_for_another(size: int, lane: int) -> None:
    outbox = LetterQuotas()
    counts = [fill(outbox, f"dead-{number}", size) for number in range(80)]
    assert counts[:3] == [lane] * 3
    assert fill(outbox, "live", size) >= 1
    assert outbox.total.letters <= quotas.BOX_LETTERS_MAX
    assert outbox.total.bytes <= quotas.BOX_BYTES_MAX


@pytest.mark.long
def test_urgent_letters_to_a_dead_node_do_not_block_those_to_a_live_one() -> None:
    cables = [{"between": ["a", other]} for other in "bcd"]
    with Simulation({"members": list("abcd"), "cables": cables, "duration": "1h"}) as mesh:
        mesh.run_for(10)
        mesh.kill("b")
        mesh.run_for(60)
        a = mesh.client("a")
        for _ in range(URGENT_LETTERS_MAX):
            a.send("b", b"ship", wait=False, urgent=True)
        with pytest.raises(MeshError, match="16 urgent letters"):
            a.send("b", b"ship", wait=False, urgent=True)
        assert a.letter(a.send("c", b"ship", urgent=True))["state"] == "delivered"
