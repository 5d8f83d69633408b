"""The state of this node's own disk, as its driver last reported it."""

from meshd.core import StoreChanged
from meshd.core.storage import STORE_FAILED
from protocols.features import COMMIT, SICK


class OwnDisk:
    """The one copy of the latest `StoreChanged`, which the node updates before any machine runs."""

    def __init__(self) -> None:
        self.code = ""
        """The fault that keeps the node from committing rows, or "" while its disk is sound."""
        self.refusal = ""
        """The code with which the node declines work, which every release takes as passing."""
        self.features: tuple[str, ...] = ()
        """The features by which a presence announces a sick or a slow disk."""

    @property
    def is_sick(self) -> bool:
        """Whether the disk is full, locked or stalled, so that the node takes no work or role."""
        return bool(self.code)

    def update(self, event: StoreChanged) -> None:
        self.code = code = event.code
        self.refusal = code if code in ("", "disk-full") else STORE_FAILED
        self.features = (SICK,) if code else ()
        if event.commit_s:
            self.features += (f"{COMMIT}{event.commit_s}",)
