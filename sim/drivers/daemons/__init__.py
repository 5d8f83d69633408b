"""The drivers `full` and `real`, which run whole daemons in simulated or in real time."""

import meshd.host.adapters.libp2p  # noqa: F401 (libp2p needs its import hook)
