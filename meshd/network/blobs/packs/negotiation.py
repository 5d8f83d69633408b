"""The state of one fetch's request for a pack."""

from dataclasses import dataclass
from enum import Enum, auto

from protocols.pack import Packing, PackTerms
from protocols.types import Cid


class PackStage(Enum):
    """How far a fetch has come with its request for a pack."""

    UNASKED = auto()
    """The route is not known to be slow, and the blob is fetched as it is meanwhile."""
    SEARCHING = auto()
    """The store is looking for bases to offer."""
    ASKING = auto()
    """The next request, and its retries, ask for a pack."""
    DECLINED = auto()
    """The blob is fetched as it is."""
    DOWNLOADING = auto()
    UNPACKING = auto()


@dataclass(slots=True)
class Negotiation:
    """The terms on which a fetch has asked for a pack, and the pack that it has been given."""

    tenant: str = ""
    """The party for which the blob is fetched, or "" if it must have no bases."""
    position: int = 0
    """The position that the request for the blob has named, or 0 if it has named none."""
    stage: PackStage = PackStage.UNASKED
    terms: PackTerms | None = None
    bases: tuple[Cid, ...] = ()
    """The offered bases."""
    offset: int | None = None
    """The offset of the outstanding request that asks for a pack."""
    pack: Cid | None = None
    """The CID of the pack. The sizes and ranges of the fetch then refer to that."""
    packing: Packing | None = None
    furthest_bytes: int = 0
    """The most that had arrived of any pack when its source lost it."""
    setbacks: int = 0
    """The number of packs that were lost before they came that far."""

    @property
    def holds_requests(self) -> bool:
        """Whether no piece may be requested, because a pack will probably make it needless."""
        is_offered = self.stage is PackStage.ASKING and self.offset is not None and bool(self.bases)
        return is_offered or self.stage in (PackStage.SEARCHING, PackStage.UNPACKING)

    @property
    def is_due(self) -> bool:
        """Whether the next request asks for a pack. One that offers bases names a single piece."""
        return self.stage is PackStage.ASKING and self.offset is None

    def anew(self, stage: PackStage = PackStage.UNASKED) -> Negotiation:
        """Return a negotiation for the same blob that has no terms and no pack."""
        return Negotiation(self.tenant, self.position, stage)

    def terms_at(self, offset: int) -> PackTerms | None:
        """Return the terms that a request for this offset carries, and remember that it does."""
        if self.is_due:
            self.offset = offset
        return self.terms if offset == self.offset else None

    def on_piece(self, offset: int) -> None:
        """Take a plain piece that answers the request for a pack as its refusal."""
        if offset == self.offset:
            self.stage = PackStage.DECLINED
            self.offset = None

    def forget_request(self) -> None:
        """Begin anew, because the source or the contact has changed before the answer came."""
        self.offset = None
        if self.stage is PackStage.ASKING:
            self.stage = PackStage.UNASKED
