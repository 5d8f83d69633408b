"""The facts for a dry run, which announces the sizes of its blobs instead of uploading them."""

from collections.abc import Mapping, Sequence

import msgspec

from meshd.core.requests import HostFacts
from meshd.daemon.api.schema.base import JsonObject
from meshd.daemon.context import DaemonContext
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from protocols.types import Cid


def dry_run_facts(
    context: DaemonContext, cids: Sequence[Cid], given: Mapping[str, int]
) -> HostFacts:
    """Return the facts for work that needs some blobs, as if those in `given` were uploaded.

    Raises:
        MeshError: "blob-too-large" or "store-full" if an upload of the blobs would be refused.
    """
    sizes = {cid: given[cid] for cid in cids if cid in given and not context.blobs.has(cid)}
    ledger = context.blobs.ledger
    space = sum(map(ledger.space_for, sizes.values()))
    if sizes and 0 < ledger.bytes_max < ledger.bytes_pinned + space:
        message = (
            f"the new files take {space:,} bytes, and {ledger.bytes_pinned:,} of the store's "
            f"{ledger.bytes_max:,} are in use; raise --blobs-max-mb, or free some (meshd disk)"
        )
        raise MeshError("blob-too-large" if space > ledger.bytes_max else "store-full", message)
    return context.facts_for((cid for cid in cids if cid not in sizes), sum(sizes.values()))


def earlier_files(spec: JobSpec | None) -> list[JsonObject]:
    """Return the files of the version that a request would replace, as its client lists them."""
    return [msgspec.to_builtins(file) for file in spec.files] if spec else []


def stored_sizes(context: DaemonContext, cids: Sequence[Cid]) -> dict[str, int | None]:
    """Return the size of each blob of an earlier version, or None for one that is not stored."""
    return {cid: context.blobs.size(cid) for cid in cids}
