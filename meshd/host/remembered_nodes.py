"""Finds the nodes that a home remembers, whether or not its daemon runs."""

import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshd.cluster.node_sites import NODE_ID
from meshd.core.rows import prefix_of
from meshd.host.adapters.lost_store import RESTORE_ADVICE, STORE, open_for_reading
from meshd.host.adapters.store import read_rows
from meshd.network.forwarding.ended_links import REMOVED_ROW
from meshd.network.gossip.saved_statements import REVOKED_ROW, SAVED_ROW
from meshd.scheduler.jobs.ledger import LEDGER_ROW
from protocols.certificate import decode_certificate
from protocols.errors import UNREADABLE, MeshError
from protocols.record import Presence
from protocols.types import NodeId

_NOT_MEMBERS = (LEDGER_ROW.prefix, REMOVED_ROW.prefix, REVOKED_ROW.prefix)
"""The kinds of row whose keys name clients, disconnected nodes or operators."""


class RememberedNode(NamedTuple):
    """The name, the site and the operator of a node, each of which is "" if it is not known."""

    name: str = ""
    site: str = ""
    operator: str = ""


def remembered_nodes(home: Path) -> dict[NodeId, RememberedNode]:
    """Return the nodes of which a home's store has a record, which may include its own.

    These are its recent neighbours, the nodes that it dials, and those with which it has exchanged
    files, letters or lasting work. A damaged row is skipped, as it is when the daemon starts.

    Raises:
        MeshError: "store-failed" if the store cannot be read.
    """
    nodes: dict[NodeId, RememberedNode] = {}
    for key, value in _stored_rows(home / STORE).items():
        if prefix_of(key) == SAVED_ROW.prefix:
            with suppress(*UNREADABLE):
                statement = SAVED_ROW.decode(value).statement
                if isinstance(body := statement.body, Presence):
                    sealed = body.certificate
                    operator = decode_certificate(sealed).operator if sealed else ""
                    nodes[NodeId(statement.author)] = RememberedNode(body.name, body.site, operator)
        elif prefix_of(key) not in _NOT_MEMBERS:
            for found in NODE_ID.findall(key.encode()):
                nodes.setdefault(NodeId(found.decode()), RememberedNode())
    return nodes


def _stored_rows(path: Path) -> dict[str, bytes]:
    if not path.exists():
        return {}
    try:
        with open_for_reading(path) as store:
            has_rows = store.execute("SELECT 1 FROM sqlite_master WHERE name = 'rows'").fetchall()
            return read_rows(store).rows if has_rows else {}
    except (sqlite3.Error, UnicodeDecodeError) as error:
        raise MeshError("store-failed", f"cannot read {path}: {error}; {RESTORE_ADVICE}") from None
