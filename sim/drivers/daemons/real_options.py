"""The options of the `real` driver, which can be imported without loading libp2p."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from meshd.host.workers.sandbox.shares import DEFAULT_SANDBOX, SandboxSettings


@dataclass(frozen=True, slots=True)
class RealTimeOptions:
    """Options of the real driver, which runs daemons over real sockets in real time."""

    processes: int = 2
    """Number of processes over which the daemons are distributed."""
    speed: float = 1.0
    """Rate of mission time relative to wall-clock time."""
    allow_commands: bool = False
    """Whether the daemons run the commands and Python functions that clients submit."""
    logs: Path | None = None
    """An existing folder in which each daemon appends to `NAME.log`, or None for no logs."""
    on_homes: Callable[[Path], None] | None = None
    """A callback that receives the folder of the daemons' homes, once they are up."""
    sandbox: SandboxSettings = DEFAULT_SANDBOX
    """The sandbox of the programs that the nodes run."""
