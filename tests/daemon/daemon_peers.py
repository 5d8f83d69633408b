"""Counts the links of a real daemon that are ready."""

from meshd.daemon.daemon import Daemon


def peers(daemon: Daemon) -> int:
    return sum(link.ready for link in daemon.node.neighbours.view())
