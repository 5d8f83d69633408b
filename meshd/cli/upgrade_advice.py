"""The findings of `meshd doctor` that say what to install on each node with this release.

They also work with a daemon of the previous release, so that they can be read before any upgrade.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from meshd.cli.finding import Finding
from meshd.cli.output import format_count
from meshd.client.connection import Client
from protocols.types import NodeId


def upgrade_findings(client: Client, status: dict[str, Any]) -> Iterator[Finding]:
    """Yield the steps that a mesh without an operator, or with nodes to upgrade, still needs."""
    nodes = client.get("/v1/nodes")
    if status["trust"]["open"]:
        yield from _adoption(client, status, nodes)


def _adoption(
    client: Client, status: dict[str, Any], nodes: list[dict[str, Any]]
) -> Iterator[Finding]:
    """Print the command that certifies every node which this one knows or remembers."""
    from meshd.host.adapters.trust_files import ADOPTED
    from meshd.host.remembered_nodes import RememberedNode, remembered_nodes

    known = dict.fromkeys(map(NodeId, status["trust"]["allow"]), RememberedNode())
    if Path(status["home"]).resolve() == client.home.resolve():  # The daemon may be remote.
        known |= remembered_nodes(client.home)
    known |= {row["node"]: RememberedNode(row["name"], row["site"]) for row in nodes}
    words = [f"{node}={each.site}" if each.site else node for node, each in known.items()]
    names = ", ".join(sorted(each.name or node for node, each in known.items()))
    found = f"the mesh has no operator, and {format_count(len(known), 'known node')}: {names}"
    advice = (
        "run the command below once, without any stranger and with every node that it lacks "
        f"(`meshd id` prints a node's id), and copy {ADOPTED} into the home of each node when you "
        "upgrade it"
    )
    command = shlex.join(["meshd", "operator", "adopt", *sorted(words)])
    yield Finding("trust", "warning", found, advice, (command,))
    sites = {each.site for each in known.values()} - {""}
    if status["plan"] is not None and (vacant := status["plan"]["sites"] - len(sites)) > 0:
        found = f"no node is known at {format_count(vacant, 'site')} of the constellation"
        yield Finding("trust", "warning", found, "add any that runs there, or it is locked out")
