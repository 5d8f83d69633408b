"""The router, the network and the scheduler as one sans-I/O state machine, and its recordings."""

from meshd.base.old_names import moved_name


def __getattr__(name: str) -> object:
    """Return what earlier releases had in this module."""
    return moved_name(__name__, name)
