"""Idle daemons with low batteries beside a real daemon of release 0.4.0, which reads no forecasts.

That release ignores a beacon after 25 s, and then takes the node's power to be ample.
"""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from meshd.client import Job
from meshd.host.adapters.clock import MissionClock
from meshd.network.gossip.digest_schedule import EAGER_NS
from meshd.orbits.sky import format_time
from meshd.scheduler.placement.load_reports import BEACON_AGE_MAX_NS
from protocols.types import MILLISECOND
from tests.cli.conftest import WITHIN_S, meshd
from tests.patience import until
from tests.released.mixed_mesh import MixedMesh

pytestmark = [pytest.mark.long, pytest.mark.extended]

SPEED = 4
"""Mission seconds per real second."""

QUIET_NS = 4 * EAGER_NS
"""Mission time without work, in which digests back off and a beacon would go stale four times."""

STALE_MS = BEACON_AGE_MAX_NS / MILLISECOND
"""Age at which both releases ignore a beacon that has no forecast."""

CRAFT = "bus_w = 2\nwork_w = 2\nbattery_wh = 10\nradiator_m2 = 1\nheat_capacity_j_k = 1e5\n"
"""The keys that the two spacecraft share."""

CRAFTS = {"low": "array_w = 10\nfloor = 0.895\n", "empty": "array_w = 1\n"}
"""One battery stays 10.5% above its floor. The other is empty, since its array is too small."""

CHARGES = {"low": 0.1, "empty": 0.0}
"""The charge above the floor that each node reports, which is rounded down."""


def seen_by(mesh: MixedMesh, reader: str) -> dict[str, Any]:
    return {row["name"]: row for row in mesh[reader].nodes() if not row["me"]}


def fresh_charges(rows: dict[str, Any]) -> dict[str, float]:
    """Return the charge of each live and reachable node whose beacon is not stale."""
    return {
        name: row["power"]["charge_above_floor"]
        for name, row in rows.items()
        if row["power"] and row["beacon_age_ms"] <= STALE_MS
        if row["state"] == "alive" and row["reachable"]
    }


def is_silent_with_forecast(mesh: MixedMesh, reader: str, author: str) -> bool:
    row = seen_by(mesh, reader).get(author)
    return bool(row and row["power"] and row["beacon_age_ms"] > STALE_MS)


def test_an_old_daemon_sees_fresh_loads_suspects_nobody_and_places_a_job(tmp_path: Path) -> None:
    """The line is old, empty, low. The old daemon joins once the others have fallen silent."""
    real = MissionClock()
    now = format_time(real.now())
    flags = ("--allow-command", "--speed", str(SPEED), "--epoch", f"{now}@{now}")
    with closing(MixedMesh(tmp_path, "0.4.0")) as mesh:
        for name, keys in CRAFTS.items():
            craft = tmp_path / f"{name}.toml"
            craft.write_text(CRAFT + keys, encoding="utf-8")
            mesh.start(name, *flags, "--slots", "1", "--craft", str(craft), released=False)
        assert meshd("connect", mesh.address("low"), home=tmp_path / "empty").code == 0
        mesh.start("old", *flags, "--slots", "0", released=True)
        until(lambda: is_silent_with_forecast(mesh, "empty", "low"), WITHIN_S)
        until(lambda: is_silent_with_forecast(mesh, "low", "empty"), WITHIN_S)

        assert meshd("connect", mesh.address("old"), home=tmp_path / "empty").code == 0
        until(lambda: fresh_charges(seen_by(mesh, "old")) == CHARGES, WITHIN_S)
        quiet_until = real.now() + QUIET_NS // SPEED

        def stays_fresh() -> bool:
            assert fresh_charges(seen_by(mesh, "old")) == CHARGES
            return real.now() >= quiet_until

        until(stays_fresh, WITHIN_S)
        assert mesh["old"].run(Job(command=["echo", "done"]), id="after") == [b"done\n"]
        assert [shard["holder_name"] for shard in mesh["old"].job("after")["shard_list"]] == ["low"]
        for name in mesh.facts:
            events = {row["event"] for row in mesh.client(name).lines("/v1/events")}
            assert "link-up" in events
            assert not events & {"node-suspected", "node-gone", "link-down"}
        assert not re.findall("Traceback|bad-message|unknown-message", mesh.logs())
