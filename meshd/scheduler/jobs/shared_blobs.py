"""Finds the blobs that several shards of a job read, which spread from holder to holder."""

from collections import Counter

from protocols.jobspec import JobSpec, image_cids, part_cids, wheel_cids
from protocols.types import Cid


def shared_blobs(spec: JobSpec) -> list[Cid]:
    """Return the programs, files and inputs that at least two shards read, with their parts."""
    shards = list(spec.shards)
    if spec.outputs_of:  # One submitted shard stands for many.
        shards += filter(spec.outputs_of.repeats, spec.shards)
    if len(shards) <= 1:
        return []
    readers = Counter([cid for each in shards for cid in (each.input, *(each.more_inputs or ()))])
    for stage, count in Counter([each.stage for each in shards]).items():
        work = spec.works[stage]
        cids = (work.model, *(file.cid for file in work.files), *image_cids(work.image or {}))
        readers.update(dict.fromkeys(cids, count))
    shared = [cid for cid, count in readers.items() if cid is not None and count > 1]
    return shared + part_cids(spec.parts_of(shared)) + wheel_cids(spec.environments or {})
