"""The owners of blobs, by the names under which users know them."""

from itertools import islice

from meshd.core import OwnerKind
from meshd.daemon.api.schema.blobs import BlobOwner
from meshd.network.blobs.holds import Holds, OwnerKey
from meshd.scheduler.jobs.job_ids import untagged
from protocols.types import Cid, JobId

OWNERS_SHOWN = 16
"""Number of a blob's owners of one kind that are named. A million results may share one blob."""

_KINDS = tuple(OwnerKind)
"""The kinds of owners, in the order in which they are listed."""


def kinds_of(holds: Holds, cid: Cid) -> list[OwnerKind]:
    """Return the kinds of a blob's owners, with those that keep it longest first."""
    return sorted(holds.owners.get(cid, ()), key=_KINDS.index)


def owners_of(holds: Holds, cid: Cid) -> list[BlobOwner]:
    """Return a blob's owners, grouped by kind."""
    owners = []
    for kind in kinds_of(holds, cid):
        keys = holds.owners[cid][kind]
        names = dict.fromkeys(owner_name(kind, key) for key in islice(keys, OWNERS_SHOWN))
        owners.append(BlobOwner(kind.value, list(filter(None, names)), len(keys)))
    return owners


def owner_name(kind: OwnerKind, key: OwnerKey) -> str:
    """Return the name of an owner's file, job, service or model, or "" if it has none."""
    if kind in (OwnerKind.KEPT, OwnerKind.UNNAMED):
        return ""
    name: str = key if isinstance(key, str) else key[0]
    if kind in (OwnerKind.FILE, OwnerKind.MODEL):
        return name
    return untagged(JobId(name.partition("/")[0]))  # The id of a run begins with its job.
