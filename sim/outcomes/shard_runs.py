"""The record of when each shard fetched, waited and ran on a simulated host."""

from collections.abc import Iterator

from msgspec.structs import replace

from meshd.core import Event, RunShard, ShardFinished
from protocols.types import Instant
from sim.engine.host import Host
from sim.outcomes.outcome import ShardRun

RUNS_MAX = 50_000
"""Maximum number of runs of shards that are recorded in one simulation."""


class ShardRunLog:
    """Collects the first `RUNS_MAX` runs of shards, in the order of their start."""

    def __init__(self) -> None:
        self._runs: list[ShardRun] = []
        self._open: dict[tuple[str, str], int] = {}
        """The index of each run that has not ended, by node name and run id."""

    def on_started(self, host: Host, shard: RunShard, now: Instant) -> None:
        """Record a run, with the fetch and the wait that its node has measured before it."""
        if len(self._runs) >= RUNS_MAX:
            return
        job, number, _ = shard.run.rsplit("/", 2)
        run = ShardRun(host.name, job, int(number), now, now, now)
        run = replace(run, node_slots=host.config.work.slots)
        if host.gpus:
            gpus = host.gpus.count_of(shard.gpus) if shard.gpus else 0.0
            run = replace(run, gpus=gpus, node_gpus=len(host.gpus.sizes_mb))
        runner = host.running.scheduler.runner
        for lease, task in runner.schedule.view()[0].items():
            if (held := runner.held.get(lease)) and held.run == shard.run:
                accepted_at = now - (task.begun_at - task.taken_at)
                ready_at = accepted_at + task.fed_ns
                slots = held.offer.limits.slots
                run = replace(run, accepted_at=accepted_at, ready_at=ready_at, slots=slots)
        self._open[host.name, shard.run] = len(self._runs)
        self._runs.append(run)

    def on_reported(self, host: Host, event: Event, now: Instant) -> None:
        """Record the end of a run, if that is what a host's workers report."""
        if isinstance(event, ShardFinished):
            self._end((host.name, event.run), event.code, now)

    def on_killed(self, host: Host, now: Instant) -> None:
        for key in [key for key in self._open if key[0] == host.name]:
            self._end(key, "node-killed", now)

    def _end(self, key: tuple[str, str], code: str, now: Instant) -> None:
        if (index := self._open.pop(key, None)) is not None:
            self._runs[index] = replace(self._runs[index], ended_at=now, code=code)

    def __iter__(self) -> Iterator[ShardRun]:
        return iter(self._runs)
