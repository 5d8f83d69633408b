"""Runs a daemon of kubo, the Go implementation of IPFS, that uses loopback only."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests import patience

ISOLATED: dict[str, Any] = {
    "Addresses": {"Swarm": ["/ip4/127.0.0.1/tcp/0"], "API": "/ip4/127.0.0.1/tcp/0"},
    "AutoConf": {"Enabled": False},
    "AutoNAT": {"ServiceMode": "disabled"},
    "AutoTLS": {"Enabled": False},
    "Bootstrap": [],
    "DNS": {"Resolvers": {}},
    "Discovery": {"MDNS": {"Enabled": False}},
    "Experimental": {"Libp2pStreamMounting": True},
    "Ipns": {"DelegatedPublishers": []},
    "Plugins": {"Plugins": {"telemetry": {"Disabled": True}}},
    "Routing": {"Type": "none", "DelegatedRouters": []},
    "Swarm": {"DisableNatPortMap": True},
}
"""The settings that keep kubo on loopback, and let it forward a port to a libp2p protocol."""


class Kubo(NamedTuple):
    """A running kubo daemon, and the environment in which the `ipfs` command uses it."""

    pid: int
    environment: dict[str, str]


@contextmanager
def running_kubo(folder: Path) -> Iterator[Kubo]:
    """Run a daemon with a new repository in `folder`, and kill it on exit."""
    environment = os.environ | {"IPFS_PATH": str(folder), "IPFS_TELEMETRY": "off"}
    subprocess.check_output(["ipfs", "init", "--profile", "test,autoconf-off"], env=environment)
    config = folder / "config"
    config.write_text(json.dumps(json.loads(config.read_text()) | ISOLATED))
    with subprocess.Popen(["ipfs", "daemon"], env=environment, stdout=subprocess.DEVNULL) as daemon:
        try:
            patience.until((folder / "api").exists, 30)
            yield Kubo(daemon.pid, environment)
        finally:
            daemon.kill()
