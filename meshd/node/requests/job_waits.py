"""Puts into words what a job and each of its shards wait for, as the scheduler reports it."""

from functools import cache, partial

from meshd.core.gpus import GPU_REFUSALS
from meshd.core.wait_status import AwaitedResource, ShardWait, WaitStatus
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_lookup import visible_id
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.conditions import Conditions
from meshd.scheduler.jobs.holder.held_shard import RunState, expected_run_ns
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.states import NO_SECOND_HOLDER, Phase
from meshd.scheduler.placement.queue_forecast import NodeRun
from meshd.scheduler.placement.wait import Awaited, Wait
from protocols.types import MINUTE, SECOND, Instant, JobId

PHRASES = {
    Awaited.GUARDIANS: "the job's guardians to store its state",
    Awaited.PREDECESSOR: "the outputs of the job that it follows",
    Awaited.CLAIM: "{node} to report the runs from before a restart or takeover",
    Awaited.INPUT_HOLDER: "the return of {node}, which has the only copy of its input",
    Awaited.STAGE: "the outputs of an earlier stage",
    Awaited.RETRY: "`meshd job retry`, because a shard that it needs has failed",
    Awaited.TURN: "its turn to be offered to a node",
    Awaited.THIN_ROUTE: "earlier offers and inputs to cross the slow route to {node}",
    Awaited.HOST: "a node that hosts its part of the job",
    Awaited.BIDS: "the bids of the nodes that may run it",
    Awaited.NODE: "a node that may run it",
    Awaited.BACKOFF: "another node, or for {node} to be tried again [{code}]",
    Awaited.OUTAGE: "the end of the planned outage of {node}",
    Awaited.ACCEPTANCE: "{node} to accept it",
    Awaited.PIPELINE: "nodes to accept the other stages of its pipeline",
    Awaited.INPUTS: "its inputs to reach {node}",
    Awaited.POWER: "{node} to have enough power and cooling",
    Awaited.OTHER_RUNS: "the other runs of the same shard",
    Awaited.CONSUMERS: "the shards that take its output",
    Awaited.PUBLICATION: "{node} to publish its files",
    Awaited.SECOND_HOLDER: "a second holder to copy its files from {node}",
    Awaited.SINK: "{node} to store its result",
    Awaited.MISSING_SINK: "its sink {node} to return or to be replaced",
}
"""The words that follow "waits for". Those for a slot, a GPU, a pass and storage are composed."""

RESOURCES: dict[Awaited, AwaitedResource] = {
    Awaited.SLOT: "slot",
    Awaited.GPU: "gpu",
    Awaited.PASS: "pass",
    Awaited.INPUTS: "inputs",
    Awaited.INPUT_HOLDER: "inputs",
    Awaited.PREDECESSOR: "inputs",
    Awaited.POWER: "power",
    Awaited.STORAGE: "storage",
}
"""The coarser reason that is given for a whole job. Any other wait is one for a "node"."""


class JobWaits:
    """The waits of a node's jobs and shards at one moment."""

    def __init__(self, context: RequestContext) -> None:
        scheduler = context.node.scheduler
        self._context = context
        self._name_of = context.names.name_of
        self._catalogue = scheduler.catalogue
        self._compressor = context.node.forwarder.compressor
        self._now = context.clock.now()
        own = partial(_own_runs, scheduler.runner)
        self._conditions = Conditions(
            scheduler.coordinator, scheduler.loads, own, context.node.config.work.slots, self._now
        )
        self._shard_wait = cache(self._describe)

    def of(self, name: JobId) -> WaitStatus | None:
        """Return what a job waits for, or None if it has a running shard or is not led here."""
        job = self._catalogue.running.get(name)
        wait = self._conditions.of_job(job) if job else None
        if job is None or wait is None:
            return None
        words = self._describe(wait)
        message = words.message
        starts_at = wait.until if words.until else None
        if wait.reason is Awaited.PREDECESSOR and job.row.spec.outputs_of:
            message = self._for_predecessor(name, job.row.spec.outputs_of.job)
        elif job.row.spec.beside and wait.code == "queue-full":
            message += ", since other commands of `resident exec` run there; see: meshd job ls"
        elif job.is_given_up:
            message += "; it was given up in overload, and gets only slots that others do not need"
        elif wait.reason not in (Awaited.STORAGE, Awaited.SECOND_HOLDER):
            has_begun = bool(job.count[Phase.FINISHED] or job.count[Phase.DELIVERED])
            start = describe_start(starts_at, job.deadline, self._now, has_begun=has_begun)
            message += f"; {start}"
            receiver = wait.node if starts_at and wait.reason is Awaited.INPUTS else None
            if receiver and self._compressor.slow_rate_bps(receiver, self._now):
                message += ", or sooner if they shrink on the way"
        return WaitStatus(
            reason=RESOURCES.get(wait.reason, "node"),
            message=message,
            node_name=words.node_name,
            shards_ahead=wait.shards_ahead,
            jobs_ahead=wait.jobs_ahead,
            expected_start=words.until,
            after_deadline=starts_at is not None and starts_at >= job.deadline,
        )

    def _for_predecessor(self, name: JobId, predecessor: JobId) -> str:
        first = visible_id(self._context, predecessor)
        if sink := self._context.node.predecessors.awaited_sink(name):
            return f"waits for the list of the outputs of {first} from {self._name_of(sink)}"
        return f"waits for {first} to complete; its own deadline starts then"

    def of_shard(self, name: JobId, number: int) -> ShardWait | None:
        """Return what a row waits for, or None if it runs, is over, or is not led here."""
        job = self._catalogue.led.get(name)
        wait = self._conditions.of_row(job, number) if job else None
        return self._shard_wait(wait) if wait else None

    def _describe(self, wait: Wait) -> ShardWait:
        node = None if wait.node is None else self._name_of(wait.node)
        until = format_time(wait.until) if wait.until and wait.until > self._now else None
        return ShardWait(wait.reason.value, f"waits for {self._phrase(wait, node)}", node, until)

    def _phrase(self, wait: Wait, node: str | None) -> str:
        if contact := wait.next_pass:
            return f"a pass from {self._name_of(contact.source)} to {self._name_of(contact.target)}"
        if wait.reason is Awaited.STORAGE:
            return describe_room(node or "its node", wait.code)
        if wait.reason is Awaited.GPU and wait.code:
            return f"a GPU on {node}, because {GPU_REFUSALS[wait.code]} [{wait.code}]"
        if wait.reason in (Awaited.SLOT, Awaited.GPU):
            room = "a slot" if wait.reason is Awaited.SLOT else "a GPU"
            ahead = f" behind {counted(wait.shards_ahead, 'shard')}" if wait.shards_ahead else ""
            jobs = f" of {counted(wait.jobs_ahead, 'job')}" if ahead and wait.jobs_ahead else ""
            return f"{room}{f' on {node}' if node else ''}{ahead}{jobs}"
        return PHRASES[wait.reason].format(node=node or "nodes", code=wait.code)


def _own_runs(runner: ShardRunner, speed: float) -> list[NodeRun]:
    """Return the unfinished shards that this node holds, for any coordinator."""
    runs = []
    for (name, number, _), shard in runner.held.items():
        offer = shard.offer
        work_ns = round(expected_run_ns(offer) / speed)
        run = NodeRun((name, number), offer.priority, offer.user, offer.limits.slots, work_ns)
        run = run._replace(gpu_share=shard.gpu_share)
        if shard.state is RunState.RUNNING:
            runs.append(run._replace(ends_at=shard.since + work_ns))
        elif shard.state in (RunState.QUEUED, RunState.FETCHING):
            runs.append(run._replace(is_fetching=shard.state is RunState.FETCHING))
    return runs


def describe_start(
    starts_at: Instant | None, deadline: Instant, now: Instant, *, has_begun: bool = False
) -> str:
    """Say when a job should start, as in "expected to start at 14:03 UTC (in 17 min)"."""
    verb = "continue" if has_begun else "start"
    if starts_at is None:
        return f"when it will {verb} is not known yet"
    left_ns = starts_at - now
    text = format_time(starts_at)
    clock = text[11:19] if left_ns < 2 * MINUTE else text[11:16]
    if text[:10] != format_time(now)[:10]:
        clock = f"{text[:10]} {clock}"
    hours, minutes = divmod(round(left_ns / MINUTE), 60)
    span = f"{hours} h {minutes} min" if hours else f"{minutes} min"
    if left_ns < 2 * MINUTE:
        span = f"{max(1, round(left_ns / SECOND))} s"
    late = ", which is after its deadline" if starts_at >= deadline else ""
    return f"expected to {verb} at {clock} UTC (in {span}){late}"


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1 shard" or "1,200 shards"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def describe_room(node: str, code: str) -> str:
    """Name the room that a job lacks on a node, as a phrase that follows "waits for"."""
    if code == "store-failed":
        return f"the store of {node} to work again [{code}]; check that node's disk"
    if code == NO_SECOND_HOLDER:
        advice = (
            "free some on another node of its operator, as with `meshd file rm`, or end a drain"
        )
        return f"room for a second copy of the outputs of {node} [{code}]; {advice}"
    advice = "free some there, as with `meshd job rm` or `meshd file rm`"
    return f"room in the store of {node} [{code}]; {advice}"
