"""Describes the programs that run in an emulation, and how each of them ended."""

import msgspec


class Program(msgspec.Struct, frozen=True):
    """A command to run at one site."""

    site: int
    """Index of the node whose network namespace the program runs in."""
    command: str
    """Command line for `sh -c`. It runs in the caller's folder, with the caller's environment."""
    start_ns: int | None = None
    """Start time, counted from the start of the emulation. With None, the program starts as soon
    as the one listed before it is ready: it listens on a port, sends packets or has ended."""
    background: bool = False
    """Whether the emulation may end while this program runs, as it may for a server."""
    interactive: bool = False
    """Whether the program takes over the caller's terminal. Its output is then not recorded."""


class ProgramExit(msgspec.Struct, frozen=True):
    """The result of one program. Times are counted from the start of the emulation."""

    started_ns: int | None = None
    """Time at which the program started, or None if the emulation ended before that."""
    ended_ns: int | None = None
    exit_code: int | None = None
    """Exit status as a shell reports it: 128 + N if signal N killed the program."""
    stopped: bool = False
    """Whether the emulator stopped the program because the emulation ended."""
