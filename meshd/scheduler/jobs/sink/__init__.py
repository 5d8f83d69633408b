"""The role of the node that fetches a job's results and stores them."""

from meshd.base.old_names import moved_name


def __getattr__(name: str) -> object:
    """Return what earlier releases had in this module."""
    return moved_name(__name__, name)
