"""Modelled shards: how long a shard runs, what it puts out, and what it saves on the way.

`ModelledExecutor` runs the shards of one node without workers, by the same rules under every
driver: a shard takes its estimate, divided by the speed of its machine, and puts out a hash of what
it was given. `HostExecutor` adds what faults and radiation do to the hosts of a simulator.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

import msgspec

from meshd.core import Event, RunShard, ShardCheckpointed, ShardFinished
from meshd.power.radiation import upset_probability, upset_rate_factor
from protocols.cid import cid_of
from protocols.errors import InputError, MeshError
from protocols.jobspec import JobSpec
from protocols.types import Cid, Duration, JobId
from sim.engine.host import Host
from sim.engine.random_streams import random_fraction
from sim.engine.simulator import Simulator

CHECKPOINT_BYTES_MAX = 1_024
"""A modelled shard's state is far smaller."""

PostEvent = Callable[[Event], None]


class CallAfter(Protocol):
    """Calls a function when so much mission time has passed."""

    def __call__(self, delay_ns: Duration, call: Callable[..., None], *arguments: Any) -> None: ...


class ShardBlobs(Protocol):
    """What a shard needs of a node's store. `put` raises MeshError where there is no room."""

    def size(self, cid: Cid) -> int | None: ...
    def read(self, cid: Cid, offset: int, length: int) -> bytes | None: ...
    def put(self, data: bytes) -> Cid: ...


class ModelledExecutor:
    """`ports.ExecutorPort` without workers. `runs` has the shards at work, each under a number.

    `deliver` takes events that come of time; `post` those that answer the node while it is asking.
    """

    def __init__(
        self,
        call_after: CallAfter,
        blobs: ShardBlobs,
        post: PostEvent,
        deliver: PostEvent | None = None,
        speed: float = 1.0,
    ) -> None:
        self._call_after = call_after
        self._blobs = blobs
        self._post = post
        self._deliver = deliver or post
        self._speed = speed
        self.runs: dict[str, int] = {}
        self._count = 0

    def run(self, shard: RunShard) -> None:
        for cid in shard.cids:
            if self._blobs.size(cid) is None:
                self._post(ShardFinished(shard.run, "blob-missing", f"blob {cid}"))
                return
        self._count += 1
        self.runs[shard.run] = number = self._count
        speed = self.speed_of(shard)
        done_ns = self._work_done_ns(shard)
        needed_ns = round(max(0, shard.estimate_ns - done_ns) / speed)
        took_ns = min(needed_ns, shard.wall_ns)
        code = "ok" if needed_ns <= shard.wall_ns else "wall-limit"
        self._call_after(took_ns, self._finish, number, shard, took_ns, code)
        if shard.checkpoint_ns:
            self._schedule_checkpoint(number, shard, done_ns, speed)

    def stop(self, run: str) -> None:
        if self.runs.pop(run, None) is not None:
            self._post(ShardFinished(run, "stopped"))

    def close(self) -> None:
        self.runs.clear()

    # --- what a machine may alter ---------------------------------------------------------------

    def speed_of(self, shard: RunShard) -> float:
        """Work that the shard does in a second, in seconds of its estimate."""
        return self._speed * shard.speed

    def output_of(self, shard: RunShard, took_ns: Duration) -> bytes:
        return modelled_output(shard)

    def store(self, data: bytes) -> Cid:
        """Raises MeshError where there is no room."""
        return self._blobs.put(data)

    # --- the life of a shard --------------------------------------------------------------------

    def _work_done_ns(self, shard: RunShard) -> Duration:
        """The work that its checkpoint saves it; 0 where it starts from the beginning."""
        state = self._blobs.read(shard.state, 0, CHECKPOINT_BYTES_MAX) if shard.state else None
        if state is None:
            return 0
        checkpoint = _decoder.decode(state)
        same = checkpoint.output == modelled_output(shard)
        assert same, "a shard was given the state of another"
        return checkpoint.done_ns

    def _schedule_checkpoint(
        self, number: int, shard: RunShard, done_ns: Duration, speed: float
    ) -> None:
        done_ns += round(shard.checkpoint_ns * speed)
        self._call_after(shard.checkpoint_ns, self._save_checkpoint, number, shard, done_ns, speed)

    def _save_checkpoint(
        self, number: int, shard: RunShard, done_ns: Duration, speed: float
    ) -> None:
        if self.runs.get(shard.run) != number or done_ns >= shard.estimate_ns:
            return
        state = msgspec.msgpack.encode(ShardCheckpoint(modelled_output(shard), done_ns))
        try:
            cid = self.store(state)
        except MeshError:
            pass  # the next checkpoint may find room
        else:
            self._deliver(ShardCheckpointed(shard.run, cid))
        self._schedule_checkpoint(number, shard, done_ns, speed)

    def _finish(self, number: int, shard: RunShard, took_ns: Duration, code: str) -> None:
        if self.runs.get(shard.run) != number:
            return  # stopped, or the node has died
        del self.runs[shard.run]
        self._deliver(self._result(shard, took_ns, code))

    def _result(self, shard: RunShard, took_ns: Duration, code: str) -> ShardFinished:
        if code != "ok":
            return ShardFinished(shard.run, code, "it came to nothing", wall_ns=took_ns)
        output = self.output_of(shard, took_ns)
        try:
            cid = self.store(output)
        except MeshError as error:
            return ShardFinished(shard.run, error.code, error.message, wall_ns=took_ns)
        return ShardFinished(shard.run, "ok", "", cid, len(output), took_ns, data=output)


class HostExecutor(ModelledExecutor):
    """Runs the shards of a simulated host, which may be slow, full, false or hit by radiation."""

    def __init__(self, simulator: Simulator, host: Host, upsets_per_h: float) -> None:
        super().__init__(
            simulator.call_after,
            host.blobs,
            post=partial(simulator.post, host),
            deliver=partial(simulator.deliver, host),
        )
        self.runs = host.runs
        self.host = host
        self._simulator = simulator
        self._upsets_per_h = upsets_per_h

    def speed_of(self, shard: RunShard) -> float:
        return self.host.speed * self.host.speed_factor * shard.speed

    def store(self, data: bytes) -> Cid:
        if self.host.blobs.full:
            raise InputError("store-full", "it came to nothing")
        return self.host.blobs.put(data)

    def output_of(self, shard: RunShard, took_ns: Duration) -> bytes:
        output = modelled_output(shard)
        mark = self.host.result_corruption or self._radiation_upset(shard, took_ns)
        if not mark or self.host.blobs.full:
            return output
        self._simulator.sometimes("a shard put out a wrong result")
        self._simulator.recorder.falsified.add(JobId(shard.run.partition("/")[0]))
        return hashlib.blake2b(output + mark.encode()).digest()

    def _radiation_upset(self, shard: RunShard, took_ns: Duration) -> str:
        """What radiation has made of a run, each time something else; "" if it was spared."""
        simulator = self._simulator
        site = self.host.config.site
        if not self._upsets_per_h or simulator.plan is None or not site:
            return ""
        factor = upset_rate_factor(simulator.plan, simulator.plan.index_of(site), simulator.now)
        probability = upset_probability(self._upsets_per_h * factor, took_ns)
        key = ("upset", self.host.name, shard.run, simulator.now)
        return f"{key}" if random_fraction(simulator.seed, *key) < probability else ""


class ShardCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """`output` is what the shard will put out: no two shards that differ have the same."""

    output: bytes
    done_ns: Duration
    """Of its work, at speed 1."""


_decoder: msgspec.msgpack.Decoder[ShardCheckpoint] = msgspec.msgpack.Decoder(ShardCheckpoint)


class ShardInputs(NamedTuple):
    """What a shard of a job is given to work on."""

    kind: str
    model: Cid | None
    inputs: tuple[Cid, ...]
    command: tuple[str, ...]


def modelled_output(run: RunShard | ShardInputs) -> bytes:
    """What a simulated shard puts out: a hash of what it was given, so that reruns agree."""
    given = msgspec.msgpack.encode((run.kind, run.model, run.inputs, run.command))
    return hashlib.blake2b(given).digest()


def expected_outputs(spec: JobSpec) -> list[Cid]:
    """The names of what the shards of a job must put out."""
    outputs: list[Cid] = []
    for shard in spec.shards:
        work = spec.work(shard)
        own = () if shard.input is None else (shard.input,)
        inputs = own + tuple(outputs[taken] for taken in shard.takes)
        given = ShardInputs(work.kind, work.model, inputs, shard.command)
        outputs.append(cid_of(modelled_output(given)))
    return outputs
