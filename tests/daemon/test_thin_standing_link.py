"""Real daemons measure a thin standing link, and keep it up while it carries a large packet."""

from pathlib import Path

import pytest

from meshd.core import PayloadOffered
from meshd.network.forwarding.rate_probes import RateProbe
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.types import MINUTE
from tests.bench import overload
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


@pytest.mark.extended
async def test_a_packet_that_outlasts_the_usual_silence_arrives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """150 kB take 4 s at 300 kb/s, and a fast link is closed after 2 s without a frame."""
    monkeypatch.setattr(overload, "RATE_MBPS", 0.3)
    monkeypatch.setattr(RateProbe, "looks_thin", True)  # A daemon in its own process always probes.
    async with overload.open_slow_line(tmp_path, 2) as line:
        source, sink = line.daemons
        await until(lambda: len(source.node.router.thin_links) == 2)
        (before,) = source.node.neighbours.view()
        packet = PacketIds(source.identity.node_id, PacketLabel.SIMULATED_APPLICATION).next(
            source.shared.clock.now()
        )
        to = sink.identity.node_id
        source.driver.post(PayloadOffered(packet, to, overload.PORT, bytes(150_000), MINUTE))
        await until(lambda: line.outcome.useful_bytes == 150_000)
        (after,) = source.node.neighbours.view()
        assert after.link == before.link
        assert line.outcome.carried_bytes < 2 * 150_000
