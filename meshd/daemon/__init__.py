"""The daemon, which runs one node with a real key, store, links, workers and control socket."""

from meshd.daemon.daemon import Daemon, DaemonEnvironment

__all__ = ["Daemon", "DaemonEnvironment"]
