"""Invariants of blob stores: damage is contained and reported, and a store keeps to its limit."""

from collections import Counter
from collections.abc import Callable
from functools import partial

import protocols
from meshd.core import (
    BlobDamaged,
    BlobStored,
    Effect,
    Note,
    PayloadOffered,
    PieceWritten,
    RunShard,
    ShardCheckpointed,
    ShardFinished,
    Started,
)
from meshd.core.blob_ledger import footprint
from meshd.core.storage import DAMAGED
from protocols.blob import BLOB_PORT, Chunk, ChunkBatch
from protocols.fixed_texts import describe_faulty_blob
from protocols.types import Cid
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

FAILED_RUNS_MAX = 8
"""Maximum number of runs on each slot of a node that may fail because of one damaged blob."""


class DamageContainment(Invariant):
    """Checks that damaged content is neither used nor sent, and is reported once.

    A run that started with a flipped bit in one of its blobs must not succeed, so no result of
    damaged content exists that a sink could accept.
    """

    triggers = (BlobDamaged, ShardFinished, PayloadOffered, Note)
    effect_triggers = (RunShard,)

    def __post_init__(self) -> None:
        self._tainted: dict[tuple[int, str], dict[Cid, set[int]]] = {}
        """The flipped bits in the blobs of each run that began with any, by host and run id."""
        self._failed_runs: Counter[tuple[int, str]] = Counter()
        """The number of runs that each damaged blob has failed since it was found, by host."""

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, RunShard)
        flipped = host.blobs.flipped
        if flipped and (flips := {cid: flipped[cid] for cid in effect.cids if cid in flipped}):
            self._tainted[host.index, effect.run] = flips

    def after_event(self, host: Host, step: Step) -> None:
        event = step.event
        reports = [e.fields for e in step.effects if type(e) is Note and e.code == DAMAGED]
        due = [event.cid] if type(event) is BlobDamaged else []
        is_once = [fields.get("cid") for fields in reports] == due
        require(is_once, "each damage is reported once", host.name, due, reports)
        if type(event) is BlobDamaged:
            self.reached["a damaged blob was found"] += 1
            self._failed_runs.pop((host.index, describe_faulty_blob(event.cid)), None)
        elif type(event) is ShardFinished:
            self._check_run(host, event)
        elif type(event) is PayloadOffered and event.port == BLOB_PORT and host.blobs.flipped:
            _check_piece(host, event.payload)

    def _check_run(self, host: Host, finished: ShardFinished) -> None:
        for cid, bits in self._tainted.pop((host.index, finished.run), {}).items():
            is_used = finished.code == "ok" and host.blobs.flipped.get(cid) is bits
            require(not is_used, "no run uses damaged content", host.name, finished.run, cid)
        if finished.code == DAMAGED:
            self.reached["a run met a damaged blob"] += 1
            key = (host.index, finished.message)
            self._failed_runs[key] += 1
            is_bounded = self._failed_runs[key] <= FAILED_RUNS_MAX * max(1, host.config.work.slots)
            require(is_bounded, "damage causes a bounded number of runs", host.name, finished)

    def on_killed(self, host: Host) -> None:
        self._tainted = {key: each for key, each in self._tainted.items() if key[0] != host.index}
        for key in [key for key in self._failed_runs if key[0] == host.index]:
            del self._failed_runs[key]


def _check_piece(host: Host, payload: bytes) -> None:
    """Check that an outgoing piece of a damaged blob has the blob's true content."""
    message = protocols.BLOB.decode(payload)
    for chunk in message.chunks if isinstance(message, ChunkBatch) else (message,):
        if isinstance(chunk, Chunk) and chunk.cid in host.blobs.flipped:
            is_true = host.blobs.piece(chunk.cid, chunk.offset, len(chunk.data))[:] == chunk.data
            require(is_true, "no node sends damaged content", host.name, chunk.cid, chunk.offset)


class StoreLimits(Invariant):
    """Checks that a store stays within its capacity, and evicts only what its node has released."""

    triggers = (Started, BlobStored, PieceWritten, ShardFinished, ShardCheckpointed)

    def __post_init__(self) -> None:
        self._watched: set[int] = set()
        """The hosts whose stores report their evictions to this invariant."""

    def after_event(self, host: Host, step: Step) -> None:
        store = host.blobs
        if not store.bytes_max:
            return
        if host.index not in self._watched:
            self._watched.add(host.index)
            store.on_evicted = partial(self._on_evicted, host, store.on_evicted)
        _check_within(host, store.bytes_used)

    def audit(self, host: Host, step: Step) -> None:
        """Add up the blobs themselves, without the store's own accounts."""
        store = host.blobs
        if store.bytes_max:
            _check_within(host, sum(footprint(store.size(cid) or 0) for cid in store.cids()))

    def _on_evicted(self, host: Host, observer: Callable[[Cid], None], cid: Cid) -> None:
        self.reached["a released blob was evicted"] += 1
        pins = host.node.blobs.pins if host.node else None
        owners = list(pins.holds.owners.get(cid, ())) if pins and cid in pins else []
        is_pinned = bool(owners) or host.blobs.is_pinned(cid)
        require(not is_pinned, "a store never evicts a pinned blob", host.name, cid, owners)
        observer(cid)


def _check_within(host: Host, used: int) -> None:
    limit = host.blobs.bytes_max
    require(used <= limit, "a store stays within its limit", host.name, used, limit)
