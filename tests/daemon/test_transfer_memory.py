"""A daemon derives its transfer budget at its start, unless a setting gives one."""

from pathlib import Path

import pytest

from meshd.host.config import load_config
from protocols.transfer_budget import TransferBudget

SKY = {"constellation": "D:3000:53:24/4/1", "stations": ["London"]}
SATELLITE = SKY | {"satellite": "s-1-1"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "machine_mb", "budget_mb"),
    [
        ({}, 65_536, 64),
        (SKY, 65_536, 64),
        (SATELLITE, 65_536, 1_024),
        (SATELLITE | {"throughput_bps": "1Gb/s"}, 65_536, 256),
        (SATELLITE | {"memory": "8G"}, 65_536, 512),
        (SATELLITE | {"memory": "8G"}, 2_048, 128),
        (SATELLITE | {"transfer_memory_mb": 64}, 65_536, 64),
    ],
)
async def test_a_daemon_uses_and_shows_the_budget_for_its_site_and_its_machine(
    group, monkeypatch, flags, machine_mb, budget_mb
):
    monkeypatch.setattr("meshd.daemon.daemon.usable_memory_bytes", lambda: machine_mb << 20)
    daemon = await group.up("a", load_config(group.fleet.home("a"), flags, {}))
    status = daemon.api.nodes.status()
    assert status.transfer_memory_mb == budget_mb
    assert status.transfer_memory_configured == ("transfer_memory_mb" in flags)
    assert daemon.links.limits.link.outbox_bytes_max == TransferBudget(budget_mb).outbox_bytes


def test_a_stored_budget_of_the_smallest_size_is_still_a_setting(tmp_path: Path):
    assert load_config(tmp_path, {}, {}).transfer_memory_mb is None
    (tmp_path / "config.toml").write_text("transfer_memory_mb = 64\n")
    assert load_config(tmp_path, {}, {}).transfer_memory_mb == 64
