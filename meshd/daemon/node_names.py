"""Translation between node ids and the names that users type and read."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from fnmatch import fnmatchcase

from meshd.base.names import fold, not_found
from meshd.cluster.cluster import Cluster
from meshd.host.adapters.address import in_base58
from meshd.routing.router import Router
from protocols.errors import InputError, NotFound
from protocols.types import NodeId

ID_TAIL_MIN = 6
"""Minimum length of an id suffix that may abbreviate a node id.

Suffixes are used because all ids start with the same characters.
"""


class FarSite(NotFound):
    """The error for the name of a lattice site whose node is not known, but can be looked up."""

    def __init__(self, name: str, site: int) -> None:
        super().__init__("unknown-node", _vacant(name))
        self.site = site


def _vacant(name: str) -> str:
    return f"{name!r} is a site of the constellation, but no node there is known yet"


class NodeNames:
    """A resolver that finds nodes by id, id suffix, name or site. Names and sites ignore case."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster

    def name_of(self, node: NodeId) -> str:
        """Return a node's display name, or its id if the node is unknown."""
        return self._cluster.directory.name_of(node)

    def site_of(self, node: NodeId) -> str:
        """Return the satellite or station that a node represents, or "" if none is known."""
        member = self._cluster.directory.members.get(node)
        return member.presence.site if member else ""

    def find(self, text: str, more: Iterable[NodeId] = ()) -> NodeId:
        """Return the id of the node that a user's text refers to.

        A name or site means the living node if all its namesakes are gone or have left. A namesake
        that is only suspected still counts, because it may be alive.

        Args:
            text: A node's id, id suffix, name or site.
            more: Additional nodes that are not members yet and can be matched only by id.

        Raises:
            NotFound: "unknown-node" if none matches; the message suggests similar names. The
                error is a `FarSite` if a lookup might find the node.
            InputError: "ambiguous-node" if several match.
        """
        return self._choose(text, self._matches(text, more))

    def matching(self, text: str) -> list[NodeId]:
        """Return the node that a text names, or all known nodes whose names match its `*`.

        Raises:
            MeshError: "unknown-node" if no node matches, or an error of `find`.
        """
        if "*" not in text:
            return [self.find(text)]
        known = sorted(self._cluster.directory.members)
        nodes = [node for node in known if fnmatchcase(self.name_of(node), text)]
        if not nodes:
            raise NotFound("unknown-node", f"no known node has a name that matches {text!r}")
        return nodes

    def find_listed(self, text: str, listed: Collection[NodeId]) -> NodeId:
        """Find a node like `find`, but prefer the nodes of a list from which one is to be removed.

        An entry for a node that is gone can then be removed by name, although it has a namesake.
        """
        matches = self._matches(text, listed)
        return self._choose(text, [node for node in matches if node in listed] or matches)

    def _matches(self, text: str, more: Iterable[NodeId]) -> list[NodeId]:
        members = self._cluster.directory.members
        known = sorted({*members, *more, self._me})
        if in_base58(text) in known:
            return [in_base58(text)]
        wanted = fold(text)
        matches = [node for node in known if node in members and wanted in self._folded(node)]
        if not matches and len(text) >= ID_TAIL_MIN:
            matches = [node for node in known if node.endswith(text)]
        return matches

    def _choose(self, text: str, matches: list[NodeId]) -> NodeId:
        matches = [node for node in matches if not self._cluster.directory.is_gone(node)] or matches
        if len(matches) > 1:
            message = f"{text!r} matches {len(matches)} nodes; give an id: {' '.join(matches)}"
            raise InputError("ambiguous-node", message)
        if not matches:
            raise self._unknown(text)
        return matches[0]

    def _folded(self, node: NodeId) -> set[str]:
        presence = self._cluster.directory.members[node].presence
        return {fold(name) for name in (presence.name, presence.site) if name}

    def _unknown(self, text: str) -> NotFound:
        router = self._router
        cluster = self._cluster
        site = cluster.directory.site(in_base58(text))
        with suppress(NotFound):
            site = cluster.geometry.index_of(text) if site is None else site
        if site is not None:
            if router.gossip_hops is None:  # Gossip brings every node, so no lookup can help.
                return NotFound("unknown-node", _vacant(text))
            return FarSite(cluster.geometry.names[site], site)
        members = cluster.directory.members.values()
        names = [n for m in members for n in (m.presence.name, m.presence.site) if n]
        names += cluster.geometry.suggested_names()
        return not_found("unknown-node", "node", text, sorted(set(names)))
