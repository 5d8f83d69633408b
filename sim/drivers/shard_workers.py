"""The worker ports with which the daemons of an experiment run shards on real workers."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import replace

from meshd.core import Event, RunShard, ShardCheckpointed, ShardFinished, ShardLogged
from meshd.core.ports import WorkerPort
from protocols.types import Cid, Duration
from sim.engine.modelled_shards import CallAfter, PostEvent


class TimedWorkers:
    """A `WorkerPort` that runs shards on real workers but gives them their estimated run time.

    Simulated time is frozen while a worker runs, so a result is ready at the instant at which its
    shard started. It is reported once the estimated time has passed, and the estimate replaces the
    measured wall time, which would differ between runs. Results that are due at the same instant
    are reported in the order in which the shards were started, whichever worker was faster.
    """

    def __init__(
        self,
        make: Callable[[PostEvent], WorkerPort],
        call_after: CallAfter,
        post: PostEvent,
        speed: float,
    ) -> None:
        self._inner = make(self._finished)
        self._call_after = call_after
        self._post = post
        self._speed = speed
        self._runs: dict[str, int] = {}
        """The shards whose results have not been reported yet, each with a unique serial number."""
        self._results: dict[str, ShardFinished] = {}
        self._count = 0

    def run(self, shard: RunShard) -> None:
        if shard.run in self._runs:
            return
        self._count += 1
        self._runs[shard.run] = self._count
        took = round(shard.estimate_ns / (self._speed * shard.speed))
        self._call_after(took, self._report, shard.run, self._count, took)
        self._inner.run(shard)

    def _finished(self, event: Event) -> None:
        if isinstance(event, ShardLogged | ShardCheckpointed):
            self._post(event)
            return
        assert isinstance(event, ShardFinished)
        self._results[event.run] = event

    def _report(self, run: str, number: int, took: Duration) -> None:
        if self._runs.get(run) == number:
            del self._runs[run]
            self._post(replace(self._results.pop(run), wall_ns=took))

    def stop(self, run: str) -> None:
        if self._results.pop(run, None) is not None:
            del self._runs[run]
            self._post(ShardFinished(run, "stopped", "it was stopped on request"))
        self._inner.stop(run)

    def tail(self, run: str) -> str:
        return self._inner.tail(run)

    def close(self) -> None:
        self._runs.clear()
        self._results.clear()
        self._inner.close()


class MixedWorkers:
    """A `WorkerPort` that models the shards of a scenario, and really runs those of clients.

    Args:
        modelled_blobs: The scenario's synthetic files, among which are the programs of its shards.
    """

    def __init__(
        self, modelled: WorkerPort, real: WorkerPort, modelled_blobs: Container[Cid]
    ) -> None:
        self._modelled = modelled
        self._real = real
        self._modelled_blobs = modelled_blobs

    def run(self, shard: RunShard) -> None:
        # The task of a modelled workflow has no program at all.
        lacks_model = shard.model is None or shard.model in self._modelled_blobs
        workers = self._modelled if shard.kind == "onnx" and lacks_model else self._real
        workers.run(shard)

    def stop(self, run: str) -> None:
        self._modelled.stop(run)
        self._real.stop(run)

    def tail(self, run: str) -> str:
        return self._real.tail(run)

    def close(self) -> None:
        self._modelled.close()
        self._real.close()
