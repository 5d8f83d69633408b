"""The interface of a running server, which is a real process or the simulator's model."""

from typing import Protocol

import trio

ENDED = "server-ended"
"""The code of a server that has ended by itself."""

LINK_ERRORS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
"""The errors with which a connection to a server is refused or breaks."""


class ServerProcess(Protocol):
    """A server that has been started. The simulator has a model of one."""

    async def connect(self) -> trio.abc.Stream:
        """Open a connection to the server, or raise one of `LINK_ERRORS`."""

    async def take_cpu_seconds(self) -> float:
        """Return the CPU time that the server has used since the last call."""
