"""The findings of `meshd doctor` that say what an upgrade of meshd, or of its Python, needs.

They also work with a daemon of the previous release, so that they can be read before any upgrade.
"""

import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from meshd.base.python_version import python_version
from meshd.cli.finding import Finding
from meshd.cli.output import format_count
from meshd.client.connection import Client
from protocols.features import SICK
from protocols.types import NodeId

_LISTINGS = {
    "resident program": ("/v1/residents", "name"),
    "standing job": ("/v1/standing", "name"),
    "service": ("/v1/services", "service"),
}
"""The request that lists each kind of lasting work, and the key of a name in its answer."""

_STOPPED = ("stopping", "stopped", "removing", "taken-over")
"""The statuses of the work that will not run again."""


def upgrade_findings(client: Client, status: dict[str, Any]) -> Iterator[Finding]:
    """Yield the steps that a mesh without an operator needs, and the work that needs one Python."""
    nodes = client.get("/v1/nodes")
    if status["trust"]["open"]:
        yield from _adoption(client, status, nodes)
    # The list of services may wait for a commit, which a sick disk holds up.
    if not any(row["me"] and SICK in row["features"] for row in nodes):
        yield from _pythons(client)


def _pythons(client: Client) -> Iterator[Finding]:
    """Name the lasting work that a node can no longer run once its Python has changed.

    This is a warning only if this command already runs on another Python, as before an upgrade.
    """
    names: dict[str, list[str]] = {}
    for kind, (path, key) in _LISTINGS.items():
        for work in client.get(path):
            if (version := work.get("required_python")) and work["status"] not in _STOPPED:
                names.setdefault(version, []).append(f"{kind} {work[key]}")
    for version, work_names in sorted(names.items()):
        found = f"this work runs only on nodes that keep Python {version}: {', '.join(work_names)}"
        if version == python_version():
            yield Finding("python", "ok", found)
        else:
            advice = "update it from here as its nodes move to this command's Python"
            yield Finding("python", "warning", found, advice)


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
