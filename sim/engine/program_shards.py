"""The shards of clients on simulated hosts: their time is modelled, and their results are real.

Such a shard occupies its slot for its estimate divided by its host's speed, as a modelled one
does. Its program runs at the end of that time, while the simulation stands still. A shard that is
stopped, or whose node crashes, has therefore never run.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from meshd.base.python_version import python_version
from meshd.core import RunShard, ShardFinished, ShardLogged
from meshd.node.node import NodeConfig
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.features import PYTHON
from protocols.types import SECOND, Cid, Duration
from sim.engine.modelled_shards import HostWorkers
from sim.engine.repeated_bytes import Content


@dataclass(frozen=True, slots=True)
class ProgramOrder:
    """A request to run the program of a shard."""

    shard: RunShard
    node: str
    """The name of the node that runs the shard."""
    blobs: Mapping[Cid, Content]
    """The content of each blob that the shard needs."""
    corruption: str = ""
    """The seed that selects a bit to flip in the output, or "" if the output is to be correct."""
    folder: Path | None = None
    """The folder of the resident program beside which a command runs, or None."""


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """Everything that the program of a shard has produced."""

    finished: ShardFinished
    """The outcome. Its `wall_ns` is the limit at which a hung program was killed, or else 0."""
    logs: tuple[ShardLogged, ...] = ()
    blobs: Mapping[Cid, bytes] = field(default_factory=dict)
    """The content of each blob that `finished` names. The output comes last."""
    needs_room: bool = True
    """Whether a full disk refuses the blobs, which a daemon would otherwise keep in memory."""


RunProgram = Callable[[ProgramOrder], ProgramResult]


class _Pending(NamedTuple):
    """A shard whose simulated time is passing, and the function that will run its program."""

    order: ProgramOrder
    run: RunProgram


class ProgramWorkers(HostWorkers):
    """The workers of a simulated host, which run the programs of clients beside modelled shards."""

    @cached_property
    def _pending(self) -> dict[int, _Pending]:
        """The shards whose programs have yet to run, by their serial numbers in `runs`."""
        return {}

    def run_program(self, shard: RunShard, run: RunProgram) -> None:
        """Start a client's shard, and call `run` if the shard lives to the end of its estimate."""
        # The model would interpret the command, and invent checkpoints.
        self.run(replace(shard, command=(), checkpoint_ns=0))
        if shard.run in self.runs:
            store = self.host.blobs
            blobs = {cid: store.piece(cid, 0, store.size(cid) or 0) for cid in shard.cids}
            order = ProgramOrder(shard, self.host.name, blobs)
            self._pending[self.runs[shard.run]] = _Pending(order, run)

    def _finish(self, number: int, shard: RunShard, took_ns: Duration, code: str) -> None:
        pending = self._pending.pop(number, None)
        if pending is None or self.runs.get(shard.run) != number:
            super()._finish(number, shard, took_ns, code)
            return
        del self._seen[shard.run]
        result = self._execute(pending, took_ns) if code == "ok" else _overrun(shard)
        if result.finished.code == "wall-limit":
            self._simulator.recorder.warn(f"a client's shard failed: {result.finished.message}")
        for log in result.logs:
            if self.runs.get(shard.run) == number:  # Any event may crash the node.
                self._deliver(log)
        if shard.beside and _is_small(result):
            result = replace(result, needs_room=False)
        hung_ns = max(0, result.finished.wall_ns - took_ns)
        self._call_after(hung_ns, self._end, number, result, took_ns + hung_ns)

    def _execute(self, pending: _Pending, took_ns: Duration) -> ProgramResult:
        corruption = self.corruption_of(pending.order.shard, took_ns)
        return pending.run(replace(pending.order, corruption=corruption))

    def _end(self, number: int, result: ProgramResult, took_ns: Duration) -> None:
        if self.runs.get(result.finished.run) == number:
            del self.runs[result.finished.run]
            self._deliver(replace(self._keep(result), wall_ns=took_ns))

    def _keep(self, result: ProgramResult) -> ShardFinished:
        """Store a result's blobs. A failure names the stored ones, for the node to release."""
        finished = result.finished
        stored = set()
        store = self.store if result.needs_room else self.host.blobs.put
        try:
            for data in result.blobs.values():
                stored.add(store(data))
        except MeshError as error:
            return ShardFinished(
                finished.run,
                error.code,
                error.message,
                out_files=tuple(cid for cid in finished.out_files or () if cid in stored),
                to_publish=tuple(file for file in finished.to_publish or () if file.cid in stored),
            )
        return finished


def _is_small(result: ProgramResult) -> bool:
    finished = result.finished
    return finished.output_bytes <= PUSHED_BYTES_MAX and not finished.out_files


def _overrun(shard: RunShard) -> ProgramResult:
    """Return the result of a shard whose simulated run time exceeds its limit."""
    message = (
        f"it was killed at its limit of {shard.wall_ns / SECOND:g} s: in simulated time it takes "
        f"its estimate of {shard.estimate_ns / SECOND:g} s, divided by its node's speed; "
        "raise wall_s, or lower estimate_s"
    )
    return ProgramResult(ShardFinished(shard.run, "wall-limit", message))


def accepting_programs(config: NodeConfig) -> NodeConfig:
    """Return a node's configuration with commands, functions and WebAssembly allowed."""
    work = replace(config.work, kinds=("onnx", "wasm", "command"))
    return replace(config, work=work, features=(*config.features, PYTHON + python_version()))
