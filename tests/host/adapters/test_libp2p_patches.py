"""Checks that no host is built if py-libp2p has lost something that meshd patches."""

from typing import Any

import pytest
from libp2p import new_host
from multiaddr import Multiaddr

from meshd.host.adapters.libp2p.host import ID_PUSH, BoundedTcp, build_host
from tests.host.adapters.libp2p_hosts import identity


def expect_refusal(name: str) -> None:
    with pytest.raises(AssertionError, match=f"py-libp2p has no {name},"):
        build_host(identity(1), BoundedTcp(1), connections_max=1, negotiate_s=1)


@pytest.mark.parametrize(
    "target",
    [
        "identity.identify.identify.AGENT_VERSION",
        "network.swarm.Swarm._schedule_prune",
        "network.swarm.Swarm._schedule_auto_connect",
        "security.secure_session.SecureSession._drain",
        "stream_muxer.muxer_multistream.MuxerMultistream.new_conn",
    ],
)
async def test_a_missing_name_is_reported(target: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(f"libp2p.{target}")
    expect_refusal(target.rpartition(".")[2])


@pytest.mark.parametrize(
    ("name", "remove"),
    [
        ("retry_config", lambda host: delattr(host.get_network(), "retry_config")),
        ("_IdentifyNotifee", lambda host: host.get_network().notifees.clear()),
        (ID_PUSH, lambda host: host.remove_stream_handler(ID_PUSH)),
    ],
)
async def test_a_missing_part_of_a_host_is_reported(
    name: str, remove: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def changed_host(**options: Any) -> Any:
        host = new_host(**options)
        remove(host)
        return host

    monkeypatch.setattr("meshd.host.adapters.libp2p.host.new_host", changed_host)
    expect_refusal(name)


@pytest.mark.parametrize("zone", ["2", "lo", "en0", "eth0", "wlan0", "eth0.100", "enx00e04c680001"])
async def test_the_library_reads_a_zone_of_any_length(zone: str) -> None:
    build_host(identity(1), BoundedTcp(1), connections_max=1, negotiate_s=1)
    text = f"/ip6zone/{zone}/ip6/fe80::1/tcp/4001"
    address = Multiaddr(text)
    assert [each.name for each in address.protocols()] == ["ip6zone", "ip6", "tcp"]
    assert str(address) == text
