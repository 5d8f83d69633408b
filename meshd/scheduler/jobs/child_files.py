"""Tracks which shards of a child job have their files on the child's host."""

from collections import Counter
from dataclasses import dataclass, field

from msgspec.structs import replace

from protocols.jobspec import JobSpec, ShardSpec, part_cids
from protocols.types import Cid


@dataclass(slots=True)
class ChildFiles:
    """The blobs that a host has yet to fetch for one child, and the shards that wait for them."""

    shards: int
    shared: dict[Cid, None]
    """The missing blobs without which no shard starts, as an ordered set."""
    readers: dict[Cid, list[int]] = field(default_factory=dict)
    """The shards that read each of the other missing blobs."""
    lacking: Counter[int] = field(default_factory=Counter)
    """The number of blobs in `readers` that each shard waits for. Other shards have no entry."""

    @classmethod
    def of(cls, spec: JobSpec, *, starts_whole: bool) -> ChildFiles:
        """Return the state before any blob has arrived.

        Args:
            starts_whole: Whether every shard waits for all blobs of the child.
        """
        if starts_whole:
            return cls(len(spec.shards), dict.fromkeys(spec.cids))
        programs = replace(spec, shards=(), parts={}).cids
        shared = dict.fromkeys([*programs, *part_cids(spec.parts_of(programs))])
        files = cls(len(spec.shards), shared)
        for number, shard in enumerate(spec.shards):
            for cid in own_blobs(spec, shard):
                if cid not in shared:
                    files.readers.setdefault(cid, []).append(number)
                    files.lacking[number] += 1
        shared.update(dict.fromkeys(cid for cid in spec.cids if cid not in files.readers))
        return files

    @property
    def missing(self) -> list[Cid]:
        """The blobs that have not arrived, in the order in which shards need them."""
        return [*self.shared, *self.readers]

    @property
    def can_start(self) -> bool:
        """Whether any shard has all of its files."""
        return not self.shared and len(self.lacking) < self.shards

    def awaits(self, cid: Cid) -> bool:
        return cid in self.shared or cid in self.readers

    def on_stored(self, cid: Cid) -> list[int]:
        """Record that a blob has arrived, and return the shards whose last input it was."""
        self.shared.pop(cid, None)
        complete = []
        for shard in self.readers.pop(cid, ()):
            self.lacking[shard] -= 1
            if not self.lacking[shard]:
                del self.lacking[shard]
                complete.append(shard)
        return complete


def own_blobs(spec: JobSpec, shard: ShardSpec) -> list[Cid]:
    """Return the inputs of one shard that its coordinator stores, with the parts of large ones."""
    inputs = [shard.input] if shard.input and not shard.held_by else []
    inputs += () if shard.gathered else shard.more_inputs or ()
    return [*inputs, *part_cids(spec.parts_of(inputs))]
