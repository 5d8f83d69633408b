"""Decides whether a node may publish the files of a run, and whether a refusal can pass."""

from collections.abc import Collection
from typing import NamedTuple

from meshd.core.storage import NO_SPACE, STORE_FAILED
from meshd.network.files.published import PublishedFiles
from meshd.scheduler.jobs.coordinator.setbacks import FETCH_TIMEOUT
from meshd.scheduler.jobs.outputs.unsettled import RunFiles
from meshd.scheduler.jobs.states import NO_SECOND_HOLDER

_TEMPORARY = (*NO_SPACE, STORE_FAILED, "fetches-full", "draining", FETCH_TIMEOUT)
"""The codes with which a node of any release reports that it cannot fetch a copy at present."""

_ABOUT_RUN = ("name-taken", "blob-missing", "hash-mismatch", "size-changed", "piece-length")
"""The codes which mean that a run's files are outdated or damaged."""


class OutputRefusal(NamedTuple):
    """The reason why a run's files are not published."""

    code: str
    message: str = ""
    is_temporary: bool = False
    """Whether the files would fit once other data is removed, so that their job should wait."""

    @property
    def may_pass(self) -> bool:
        """Whether the node that has refused a copy may take it later."""
        return self.is_temporary or self.code in _TEMPORARY

    @property
    def is_about_run(self) -> bool:
        """Whether the cure is a new run rather than another holder."""
        return self.code in _ABOUT_RUN


def refusal_of(files: PublishedFiles, shard: int, run: RunFiles) -> OutputRefusal | None:
    """Return why the files of a shard's run cannot be added to a node's, or None if they can.

    A job's outputs never displace each other, since the job would then complete without some.
    """
    if run.is_foreign and any(files.is_own(file.name) for file in run.files):
        message = "a file of its node's operator has the name; change `publish`"
        return OutputRefusal("name-taken", message)
    if not files.fits_alone(run.files):
        message = (
            "its files alone exceed its node's limits on published files; "
            "raise --blobs-max-mb or --files-max-mb there, or use more shards"
        )
        return OutputRefusal("files-full", message)
    if run.is_foreign and not files.fits_beside_own(run.files):
        message = (
            "its node belongs to another operator, whose files leave no room; "
            "choose other nodes with `placement.operator`"
        )
        return OutputRefusal("files-full", message, is_temporary=True)
    if not files.has_room(run.files):
        message = "its node has no room for more published files; remove some (meshd file rm)"
        return OutputRefusal("files-full", message, is_temporary=True)
    folder = run.files[0].name.partition(f"/shard-{shard:04d}")[0] if run.files else ""
    if folder and files.displaces_from(folder, run.files):
        message = (
            "its node's retention would remove other outputs of this job to make room; "
            "raise --files-max-mb there, or let the job use more nodes"
        )
        return OutputRefusal("files-full", message)
    return None


def standing_refusal(files: PublishedFiles, run: RunFiles) -> OutputRefusal | None:
    """Return why a run's files must wait for a standing job on their maker, or None."""
    if any(files.standing_fault(file.name, file.size, file.cid) for file in run.files):
        message = "a standing job on its node can take no more files; collect that job's results"
        return OutputRefusal("files-full", message, is_temporary=True)
    return None


def may_keep_delivered(files: PublishedFiles, shard: int, run: RunFiles) -> bool:
    """Return whether a staged run that has been delivered may get its names.

    It fitted when it was staged, and its blobs take their space already. It may therefore exceed
    the node's limits, unless a retention would then remove files that the run must not displace.
    """
    refusal = refusal_of(files, shard, run)
    return refusal is None or (refusal.code == "files-full" and not files.retention.size_bytes)


def no_second_holder(refusals: Collection[OutputRefusal]) -> OutputRefusal:
    """Return the refusal of a run, given those of all nodes that were asked for its second copy.

    A node whose fetch has timed out is absent rather than full, so that is no lack of room.
    """
    unknown = "none is known that has the same operator"
    reasons = ", ".join(sorted({each.code for each in refusals})) or unknown
    message = f"no other node keeps a second copy of its outputs: {reasons}"
    is_temporary = any(each.may_pass and each.code != FETCH_TIMEOUT for each in refusals)
    return OutputRefusal(NO_SECOND_HOLDER, message, is_temporary)
