"""The daemon's HTTP API: its record types, and the code that serves and describes its operations.

The request handlers are in `meshd.daemon.handlers`. Clients also import `schema` and `socket_path`.
"""

from meshd.base.old_names import moved_name


def __getattr__(name: str) -> object:
    """Return what earlier releases had in this module."""
    return moved_name(__name__, name)
