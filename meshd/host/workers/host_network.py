"""Warns commands that may reach each other's servers, because they share the machine's network."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from meshd.core import RunShard


@dataclass(slots=True, eq=False)
class NetworkUser:
    """A running shard, as `HostNetwork` knows it."""

    shard: RunShard
    log: Callable[[str], None]
    """Adds a text to the shard's log."""
    port: str = ""
    """A TCP port on which the shard has been seen to listen, or "" if there is none."""
    is_warned: bool = False


class HostNetwork:
    """The running commands of one worker pool that use the machine's own network.

    A command that listens beside another command is warned once. So is a neighbour that runs the
    same program: its own server has probably found the port taken, and so is never seen to listen.
    """

    def __init__(self) -> None:
        self._users: list[NetworkUser] = []

    @contextmanager
    def joined(self, user: NetworkUser) -> Iterator[None]:
        """Count a shard as running, unless it has no access to this network."""
        if user.shard.kind != "command" or user.shard.options.network != "host":
            yield
            return
        self._users.append(user)
        try:
            self._warn()
            yield
        finally:
            self._users.remove(user)

    def on_listening(self, user: NetworkUser, port: str) -> None:
        """Record that a running command listens on a port."""
        user.port = port
        self._warn()

    def _warn(self) -> None:
        servers = [user for user in self._users if user.port and len(self._users) > 1]
        for server in servers:
            for user in self._users:
                if not user.is_warned and _program(user.shard) == _program(server.shard):
                    user.is_warned = True
                    user.log(
                        f"[warning: a shard listens on port {server.port} beside another. They "
                        "share the node's network, so one may reach the other's server on "
                        'localhost. Give each its own with --network none, or network = "none"]\n'
                    )


def _program(shard: RunShard) -> object:
    """Return a value that is equal for shards with the same image or, without one, program."""
    return shard.options.own_image or shard.command[:1]
