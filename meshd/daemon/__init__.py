"""The daemon, which runs one node with a real key, store, links, workers and control socket."""

from meshd.base.old_names import moved_name


def __getattr__(name: str) -> object:
    """Return what earlier releases had in this module."""
    return moved_name(__name__, name)
