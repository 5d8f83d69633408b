"""Tests that numbers beyond 64 bits in an operator's request do not end a daemon that records."""

from pathlib import Path

import pytest

from meshd.daemon.api.schema.outages import OutageRequest
from meshd.daemon.api.schema.standing import ReleaseResultsRequest
from meshd.host.config import Config
from protocols.errors import MeshError
from tests.daemon.conftest import DaemonGroup


@pytest.mark.long
async def test_huge_numbers_are_refused_by_a_daemon_that_records(
    group: DaemonGroup, tmp_path: Path
) -> None:
    daemon = await group.up("a", Config(name="a", record=str(tmp_path / "recording")))
    assert daemon.context.recorder is not None
    with pytest.raises(MeshError, match="no standing job"):
        await daemon.api.standing.release("x", ReleaseResultsRequest(1 << 64))
    with pytest.raises(MeshError, match="must end within 30 days"):
        await daemon.api.outages.add(OutageRequest("a", "now", "9999y"))
