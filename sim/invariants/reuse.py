"""The invariant of reuse: a reused output is one that running the shard could have given."""

from collections import defaultdict
from typing import NamedTuple

from meshd.core import RecallOutput, RunShard, ShardFinished
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.verification import rule_of
from protocols.types import Cid, JobId, NodeId
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require


class _Run(NamedTuple):
    """A run that a worker has really been given."""

    node: NodeId
    order: RunShard
    user: str | None


class ReusedOutputs(Invariant):
    """Checks each reused output against the runs that have made it, without looking at keys.

    A deterministic job with `reuse` therefore has exactly the results of one without.
    """

    triggers = (Work, RunShard, ShardFinished)

    def __post_init__(self) -> None:
        self._started: dict[tuple[NodeId, str], _Run] = {}
        self._recalled: dict[tuple[NodeId, str], Cid] = {}
        self._files: dict[Cid, list[Cid]] = {}
        """The contents of the files in each listing."""
        self._makers: defaultdict[Cid, list[_Run]] = defaultdict(list)
        self._outputs: defaultdict[tuple[JobId, int], set[Cid]] = defaultdict(set)
        """Every output that each shard of a reusing job has had."""

    def after_event(self, host: Host, step: Step) -> None:
        if type(step.event) is ShardFinished:
            self._on_finished(host.id, step.event)
        for effect in step.effects if step.results & {RunShard, RecallOutput} else ():
            if type(effect) is RunShard:
                held = host.running.scheduler.runner.held.values()
                user = next((each.offer.user for each in held if each.run == effect.run), None)
                self._started[host.id, effect.run] = _Run(host.id, effect, user)
            elif type(effect) is RecallOutput:
                self._recalled[host.id, effect.run] = effect.recall.output
        for job in step.work.jobs.values():
            if job.reuse:
                self._check(job)

    def _on_finished(self, node: NodeId, finished: ShardFinished) -> None:
        run = self._started.pop((node, finished.run), None)
        earlier = self._recalled.pop((node, finished.run), None)
        self.reached["an output to reuse had gone"] += bool(earlier and not finished.output)
        if finished.output is None:
            return
        if finished.to_publish:
            self._files[finished.output] = [file.cid for file in finished.to_publish]
        if run is not None:
            self._makers[finished.output].append(run)
        elif earlier is not None and earlier != finished.output:
            is_same = self._files.get(earlier, earlier) == self._files.get(finished.output)
            require(is_same, "a reused listing has the files of the earlier one", finished)
            self._makers[finished.output] += self._makers[earlier]

    def _check(self, job: ActiveJob) -> None:
        for shard, numbers in enumerate(job.copies):
            own = job.shards[shard]
            known = self._outputs[job.name, shard]
            if own.reused and own.run and own.run.output not in known:
                self._check_reuse(job, shard, own.run.output)
                known.add(own.run.output)
            known.update(filter(None, (job.shards[number].output for number in numbers)))

    def _check_reuse(self, job: ActiveJob, shard: int, output: Cid) -> None:
        # A retry inherits delivered results, which were checked in their own attempt.
        if job.reuse is None or shard not in job.reuse.expected:
            return
        self.reached["a shard was reused"] += 1
        runs = [run for run in self._makers[output] if self._is_alike(job, shard, run.order)]
        about = (job.name, shard, output)
        require(bool(runs), "a reused output was made by the same program and inputs", *about)
        nodes = {run.node for run in runs if run.user == job.row.user}
        require(bool(nodes), "a reused output is the same user's", *about)
        is_verified = len(nodes) >= rule_of(job.row.spec.verify).agree
        require(is_verified, "a reused output is verified as its job demands", *about)

    def _is_alike(self, job: ActiveJob, shard: int, order: RunShard) -> bool:
        own = job.spec_of(shard)
        work = job.row.spec.work(own)
        allowed = [{cid} for cid in (own.input, *(own.more_inputs or ())) if cid]
        allowed += [self._outputs[job.name, producer] for producer in own.takes]
        return (
            (order.kind, order.model, order.command) == (work.kind, work.model, own.command)
            and len(order.inputs) == len(allowed)
            and all(cid in cids for cid, cids in zip(order.inputs, allowed, strict=True))
        )
