"""Simulated meshes in which the node a is restored from a backup."""

from meshd.core import PayloadArrived
from meshd.node.restore import declare_restored
from protocols.codecs import RECOVERY
from protocols.recovery import RECOVERY_PORT
from sim.world import World


def restore(world: World, backup: dict[str, bytes], name: str = "a", ago_ns: int = 0) -> None:
    """Restart a node from earlier rows, with a restore that was declared `ago_ns` ago."""
    host = world.host(name)
    world.kill(name)
    changes = declare_restored(backup, host.local_time(world.now) - ago_ns, host.id).changes
    rows = {key: value for key, value in (backup | changes).items() if value is not None}
    world.replace_rows(host, rows, is_declared=True)
    world.restart(name)


def tell(world: World, source: str, message: object, to: str = "a") -> None:
    """Hand a node a recovery message, or any bytes, as if another node had sent it."""
    data = message if isinstance(message, bytes) else RECOVERY.encode(message)
    sender = world.host(source).id
    packet = world.next_packet_id(source)
    path = (world.now, (sender,), (world.now,))
    world.handle_event(world.host(to), PayloadArrived(packet, sender, RECOVERY_PORT, data, *path))
