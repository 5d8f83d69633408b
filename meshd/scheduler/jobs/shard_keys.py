"""The key of a shard: a hash of all that determines its result, as in Bazel's action cache.

A setting is part of the key unless it is listed here as irrelevant. A field that is added to a job
therefore makes shards run again until somebody decides otherwise.
"""

from collections import Counter
from collections.abc import Mapping
from hashlib import blake2b
from typing import TypeAlias

import msgspec

from meshd.scheduler.jobs.source_names import source_name
from meshd.scheduler.jobs.states import JobRow
from protocols.jobspec import JobSpec, StageSpec
from protocols.types import Cid

Output: TypeAlias = tuple[Cid, tuple[Cid, ...] | None]
"""The output of a shard, and the archive of its other files."""

KEY_BYTES = 32
"""Length of a shard's key."""

_IRRELEVANT = frozenset(
    {
        *("name", "sink", "guardians", "priority", "deadline_s", "estimate_s", "output_bytes"),
        *("keep_going", "retries", "speculate", "live_output", "publish_copies", "reuse"),
        # These are covered shard by shard, and `verify` by the votes of a run.
        *("shards", "stage", "stages", "parts", "outputs_of", "limits", "publish", "verify"),
    }
)
"""The fields of a job or a stage that are not among the settings in a key."""

_encode = msgspec.msgpack.Encoder(order="deterministic").encode


class ShardKeys:
    """Computes the keys of one job's shards.

    A key has no job id, and has a shard's number only where its program can see that number.
    """

    def __init__(self, row: JobRow) -> None:
        self._row = row
        self._own: list[bytes] = []
        """The hash of each shard without the outputs that it takes. It is filled on first use."""

    def of(self, shard: int, outputs: Mapping[int, Output]) -> bytes | None:
        """Return a shard's key, or None if `outputs` lacks one that the shard takes."""
        taken = []
        for producer in reversed(self._row.spec.shards[shard].takes):  # The last tend to lack.
            if producer not in outputs:
                return None
            output, files = outputs[producer]
            # The files are in a folder of `upstream-out` that is named after the producer.
            taken.append((output, files, producer if files else None))
        self._own = self._own or _own_hashes(self._row)
        return _hash(self._own[shard], taken)


def settings_of(spec: JobSpec, work: JobSpec | StageSpec) -> dict[str, object]:
    """Return the settings that are in the key of every shard of one stage, by name."""
    fields = msgspec.structs.asdict(spec) | msgspec.structs.asdict(work)
    given = {name: value for name, value in fields.items() if value is not msgspec.UNSET}
    relevant = {name: value for name, value in given.items() if name not in _IRRELEVANT}
    if work.limits.gpu_demand.gpus:  # Other jobs keep the keys of their stored results.
        relevant["gpus"] = tuple(work.limits.gpu_demand)
    return relevant | {"cores": work.limits.slots}


def _own_hashes(row: JobRow) -> list[bytes]:
    """Return the hash of each shard's program, arguments and own inputs.

    Identical shards are numbered. They may be independent samples, which must not share a result.
    """
    spec = row.spec
    programs = [_hash(settings_of(spec, work)) for work in spec.works]
    producers = {producer for shard in spec.shards for producer in shard.takes}
    seen: Counter[bytes] = Counter()
    hashes = []
    for number, shard in enumerate(spec.shards):
        inputs = (shard.input, shard.more_inputs or (), source_name(row, number))
        is_published = bool(spec.publish) and number not in producers
        program = (spec.stage_name(shard), programs[shard.stage], shard.command)
        own = _hash(program, inputs, is_published)
        hashes.append(_hash(own, seen[own]))
        seen[own] += 1
    return hashes


def _hash(*parts: object) -> bytes:
    return blake2b(_encode(parts), digest_size=KEY_BYTES).digest()
