"""The progress of one job in reusing earlier runs, which `reuse` rebuilds after a restart."""

from collections import Counter
from dataclasses import dataclass, field

from meshd.scheduler.jobs.shard_keys import Output
from meshd.scheduler.jobs.states import CachedRun
from protocols.types import Instant, NodeId


@dataclass(slots=True)
class ReuseState:
    """The shards of a job that have been found in its action cache, and those still to look up."""

    due: set[int]
    """The shards that have begun to wait, or have got an input, since they were looked up."""
    cache: dict[bytes, CachedRun] | None = None
    """The job's action cache, or None until the job may place its shards."""
    expected: dict[int, Output] = field(default_factory=dict)
    """The output of each shard that was found. It gives later shards their keys."""
    set_aside: dict[int, CachedRun] = field(default_factory=dict)
    """The shards that were found, and whose nodes have not been asked for the outputs."""
    needed: dict[NodeId, dict[int, None]] = field(default_factory=dict)
    """The shards in `set_aside` whose outputs are needed, by the node that should have them."""
    recalls: Counter[int] = field(default_factory=Counter)
    """Number of chances of a recall that each shard has used up."""
    lookups: dict[NodeId, MakerLookup] = field(default_factory=dict)
    """The far nodes of a lattice whose presences are awaited, oldest first."""
    silent: set[NodeId] = field(default_factory=set)
    """The far nodes that have not answered, and are not looked up a second time."""


@dataclass(slots=True)
class MakerLookup:
    """The lookup of a far node that has needed outputs. Its presence says if it takes recalls."""

    ping_at: Instant
    """Time of the next ping or, after the last, at which the lookup fails."""
    pings: int = 0
    shards: dict[int, None] = field(default_factory=dict)
    """The shards that return to `ReuseState.needed` when the lookup ends."""
