"""Tests of `meshd up --access`, which puts a daemon behind an emulated user terminal."""

from pathlib import Path

import pytest

from meshd.host.config import Config
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long


async def test_only_the_dish_holds_frames_for_the_access_delay(
    group: DaemonGroup, tmp_path: Path
) -> None:
    (tmp_path / "my.toml").write_text("floor_ms = 40")
    dish = await group.up("dish", Config(name="dish", access=str(tmp_path / "my.toml")))
    gateway = await group.up("gateway")
    group.join(dish, gateway)
    await until(lambda: bool(dish.links.peers() and gateway.links.peers()))
    assert (dish.context.light_delay, gateway.context.light_delay) == ("held", "none")
    assert group.shared.light_seconds(dish, gateway.identity.node_id) == pytest.approx(0.04)
