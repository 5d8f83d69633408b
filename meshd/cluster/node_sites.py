"""The sites of the nodes that a node in a lattice has heard of, which it needs to address them.

A node id is a public key and says nothing about a node's place. A node learns the site of another
from that node's presence or packets, or from a packet whose payload mentions it. For example, the
offer of a shard names the job's sink, so its packet also gives the sink's site, as a DNS referral
gives the addresses of the name servers in it (glue).

A site is only a hint. Packets are authenticated end to end, so a wrong one can lose a packet but
cannot hand it to another node.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_count
from protocols.bounds import GLUE_MAX
from protocols.forward import Glue
from protocols.tag import tag_of
from protocols.types import NodeId

SITE_ROW = RowKind("site/", decode_count, RowPolicy.SOFT_STATE, int)
"""The stored rows that hold the site of a node, one for each node's tag."""

NODE_SITES_MAX = 16_384
"""Maximum number of nodes whose sites are remembered. The least recently used are forgotten."""

NODE_ID = re.compile(rb"12D3KooW[1-9A-HJ-NP-Za-km-z]{44}")
"""The pattern of a node id: an Ed25519 public key as a libp2p peer id in base 58."""


class _Entry(NamedTuple):
    site: int
    is_stored: bool = False


class NodeSites:
    """A bounded map from the tags of nodes to their sites. The entries in use survive restarts."""

    def __init__(self, site_count: int) -> None:
        self._site_count = site_count
        self._entries: dict[int, _Entry] = {}
        self._evicted: list[int] = []
        """The tags whose rows the next call of `store` deletes."""

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, node: NodeId) -> int | None:
        entry = self._entries.get(tag_of(node))
        return None if entry is None else entry.site

    def sites(self) -> set[int]:
        return {entry.site for entry in self._entries.values()}

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> None:
        for key, value in rows:
            if key.startswith(SITE_ROW.prefix) and SITE_ROW.decode(value) < self._site_count:
                self._put(
                    int(key.removeprefix(SITE_ROW.prefix)),
                    _Entry(SITE_ROW.decode(value), is_stored=True),
                )

    def learn(self, tag: int, site: int, *, is_first_hand: bool) -> None:
        """Record a node's site. Only the node's own word replaces a site that is known already."""
        known = self._entries.get(tag)
        if known is not None and (known.site == site or not is_first_hand):
            self._put(tag, known)
        elif site < self._site_count:
            if known is not None and known.is_stored:
                self._evicted.append(tag)
            self._put(tag, _Entry(site))

    def store(self, tags: Iterable[int]) -> list[Effect]:
        """Return the writes that make some entries durable, and mark those as recently used."""
        writes: list[Effect] = [Persist(f"{SITE_ROW.prefix}{tag}", None) for tag in self._evicted]
        self._evicted = []
        for tag in tags:
            if (entry := self._entries.get(tag)) is not None:
                self._put(tag, _Entry(entry.site, is_stored=True))
                if not entry.is_stored:
                    writes.append(Persist(f"{SITE_ROW.prefix}{tag}", str(entry.site).encode()))
        return writes

    def glue_for(self, payload: bytes, ends: tuple[NodeId, NodeId]) -> tuple[Glue, ...]:
        """Return the known sites of the nodes that a payload mentions, other than its two ends."""
        nodes = (NodeId(found.decode()) for found in dict.fromkeys(NODE_ID.findall(payload)))
        sites = ((node, self.get(node)) for node in nodes if node not in ends)
        glue = tuple(Glue(tag_of(node), site) for node, site in sites if site is not None)
        return glue[:GLUE_MAX]

    def _put(self, tag: int, entry: _Entry) -> None:
        self._entries.pop(tag, None)
        self._entries[tag] = entry
        if len(self._entries) > NODE_SITES_MAX:
            oldest = next(iter(self._entries))
            if self._entries.pop(oldest).is_stored:
                self._evicted.append(oldest)
