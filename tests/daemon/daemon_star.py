"""Starts a station and two nodes as real daemons, linked in a star."""

from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from tests.daemon.conftest import DaemonGroup, until


async def star(group: DaemonGroup) -> tuple[Daemon, Daemon, Daemon]:
    """Start a station without slots, linked to the nodes a and b."""
    station = await group.up("station", Config(name="station", slots=0))
    a = await group.up("a")
    b = await group.up("b")
    group.join(station, a)
    group.join(station, b)
    await until(
        lambda: all(len(each.node.cluster.directory.members) == 3 for each in (station, a, b))
    )
    return station, a, b
