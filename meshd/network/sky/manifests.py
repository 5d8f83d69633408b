"""The manifests of the sky that a node has accepted, and the bounds on those that it uses."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

import msgspec

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.core.trust.trust import SkyAuthority
from protocols.bounds import Nanoseconds
from protocols.sky import HeldManifest, SkyManifest
from protocols.tag import mark_of, tag_of
from protocols.types import Cid, Instant, NodeId

AUTHORS_MAX = 64
"""Maximum number of authors whose versions count, for each operator or in an open mesh."""

SKY_BYTES_MAX = 512 << 20
"""Maximum total size of the versions that count, for each operator or in an open mesh."""

ADOPTED_ROW = RowKind("sky/", packed(tuple[SkyManifest, Nanoseconds]), RowPolicy.SOFT_STATE)
"""The stored rows that hold the manifest in use of each author."""


@dataclass(frozen=True)
class AcceptedManifest:
    """A manifest whose signature and authority have been checked."""

    author: NodeId
    manifest: SkyManifest
    issued_at: Instant
    authority: SkyAuthority

    @cached_property
    def sizes(self) -> dict[Cid, int]:
        """The listed size of each blob, in the order of the manifest."""
        return {each.cid: each.size for each in self.manifest.versions}

    @cached_property
    def summary(self) -> HeldManifest:
        """The entry with which a node reports that it holds this manifest."""
        mark = mark_of(msgspec.msgpack.encode(self.manifest.versions))
        return HeldManifest(tag_of(self.author), self.issued_at, mark)

    @property
    def row(self) -> bytes:
        return msgspec.msgpack.encode((self.manifest, self.issued_at))


def beyond_bounds(manifests: Iterable[AcceptedManifest]) -> dict[NodeId, int]:
    """Return the authors whose manifests are not used, each with the limit that it would exceed.

    The result does not depend on the order of arrival, so all nodes refuse the same ones. Each
    operator has its own allowance, in which satellites that publish their own orbit come last, and
    authors with older versions come before those with newer ones.
    """
    authors: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    refused: dict[NodeId, int] = {}
    for each in sorted((each for each in manifests if each.sizes), key=_rank):
        operator = each.authority.operator
        size = sum(each.sizes.values())
        if authors[operator] >= AUTHORS_MAX:
            refused[each.author] = AUTHORS_MAX
        elif sizes[operator] + size > SKY_BYTES_MAX:
            refused[each.author] = SKY_BYTES_MAX
        else:
            authors[operator] += 1
            sizes[operator] += size
    return refused


def _rank(accepted: AcceptedManifest) -> tuple[bool, Instant, NodeId]:
    oldest = min(each.issued_at for each in accepted.manifest.versions)
    return bool(accepted.authority.only_site), oldest, accepted.author
