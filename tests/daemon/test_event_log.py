"""Tests of what the readers of a daemon's event log get."""

import pytest
import trio

from meshd.core import GrantGpus, Note
from meshd.daemon.api.schema import FollowRequest
from tests.daemon.conftest import DaemonGroup, until


@pytest.mark.parametrize("for_log", [True, False])
async def test_a_grant_of_gpus_does_not_end_a_reader(group: DaemonGroup, for_log: bool) -> None:
    """The writer of `daemon.log` is such a reader, and its failure would end the daemon."""
    daemon = await group.up("a")
    seen: list[str] = []

    async def follow() -> None:
        async for row in daemon.api.events.read(FollowRequest("yes"), for_log):
            seen.append(row["event"])

    daemon.driver._notify(Note("before", {}))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await until(lambda: "before" in seen)
        daemon.driver._report(GrantGpus("replica", None))
        daemon.driver._notify(Note("after", {}))
        await until(lambda: "after" in seen)
        nursery.cancel_scope.cancel()
