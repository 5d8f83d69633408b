"""The jobs of a simulated mesh: their submission, and the record of what nodes report."""

from collections.abc import Callable, Iterable
from functools import partial

import msgspec

from meshd.core import (
    Effect,
    ReportJob,
)
from meshd.core.requests import UserRequest
from meshd.node.requests.context import CallContext, EventClock
from meshd.orbits.sky import Sky, parse_duration
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.states import JobView
from protocols.jobspec import JobSpec
from protocols.types import (
    Cid,
    Duration,
    Instant,
    JobId,
    NodeId,
)
from sim.engine.host import Host
from sim.engine.repeated_bytes import Content
from sim.engine.simulator import Simulator
from sim.outcomes.failing_services import failing_service_warnings
from sim.outcomes.job_answers import StartWatcher, submission_of, with_prediction
from sim.outcomes.recorder import (
    JobLog,
    OutcomeRecorder,
    job_view,
)
from sim.scenario.actions import Submit
from sim.scenario.lineage import Lineage
from sim.scenario.published_inputs import PatternInputs, published_inputs
from sim.scenario.workload import as_follower, stored_job


class WorldJobs:
    """The part of a `World` that submits jobs to nodes and records their progress.

    Args:
        store: Stores a blob on the named node.
        introduce: Tells a node in a lattice the sites of other nodes.
    """

    def __init__(
        self,
        world: Simulator,
        recorder: OutcomeRecorder,
        store: Callable[[str, Content], Cid],
        introduce: Callable[[Host, Iterable[NodeId]], None],
    ) -> None:
        self._world = world
        self._recorder = recorder
        self._store = store
        self._introduce = introduce
        self.sky_at: Callable[[Instant], Sky | None] = lambda at: None
        """The source of the orbits from which a job's start is predicted."""
        self._shared_ids: set[JobId] = set()
        """The identities that jobs of several origins share, as bare ids can."""

    def submit_action(self, asked: Submit, guardians: int, lineage: Lineage | None) -> JobId:
        """Submit the job that an action describes, with the arguments of `submit_job`."""
        world = self._world
        uploads = Uploads(partial(self._store, asked.source))
        number = len(self._recorder.jobs)
        inputs = published_inputs(world.hosts.values(), asked, world.now)
        files = inputs.shards
        spec = stored_job(
            world.seed, asked, number, uploads.add, lambda name: world.host(name).id, files, lineage
        )
        spec = msgspec.structs.replace(spec, guardians=guardians or asked.guardians)
        if ratio := asked.input_compression_ratio:
            inputs_of_job = (shard.input for shard in spec.shards if shard.input)
            blobs = (each for cid in inputs_of_job for each in (spec.parts or {}).get(cid, [cid]))
            world.packs.ratios.update(dict.fromkeys(blobs, ratio))
        if asked.outputs_of:
            names = {log.job: log.name for log in self._recorder.jobs.values()}
            spec = as_follower(spec, asked, names)
        strict_ns = parse_duration(asked.strict) if asked.strict else 0
        return self._submit(
            asked.source, spec, uploads, asked.id, strict_ns, asked.user or "", inputs
        )

    def submit(
        self,
        name: str,
        spec: JobSpec,
        blobs: Iterable[bytes] = (),
        id: str = "",
        strict_ns: Duration = 0,
        user: str = "",
        inputs: PatternInputs | None = None,
    ) -> JobId:
        """Submit a job and return its key in the recorder, with the arguments of `World.submit`."""
        uploads = Uploads(partial(self._store, name))
        for data in blobs:
            uploads.add(data)
        return self._submit(name, spec, uploads, id, strict_ns, user, inputs)

    def _submit(
        self,
        name: str,
        spec: JobSpec,
        uploads: Uploads,
        id: str,
        strict_ns: Duration,
        user: str,
        inputs: PatternInputs | None,
    ) -> JobId:
        world = self._world
        host = world.hosts[name]
        self._introduce(host, [spec.sink or host.id, *spec.placement.nodes])
        self._look_up(host, spec.placement.nodes)
        job = self._identity(name, JobId(id)) if id else self._recorder.next_job_id()
        key = self._recorder.job_key(job, host.id)
        log = JobLog(job, host.id, world.now, len(spec.shards), spec.name, is_strict=strict_ns > 0)
        log.sink = world.name_of(spec.sink or host.id)
        self._recorder.jobs.setdefault(key, log)
        if key != job:
            self._shared_ids.add(job)
        request = submission_of(
            log, name, spec, id=id, strict_ns=strict_ns, user=user, inputs=inputs
        )
        world.requests.ask(request, self.watcher(log), uploads.blobs)
        return key

    def _look_up(self, host: Host, nodes: Iterable[NodeId]) -> None:
        """Give a node in a lattice the presences of far nodes, as a daemon's site lookup does."""
        world = self._world
        known = host.node.cluster.directory.members if host.node else ()
        for other in map(world.host_of, nodes if host.config.lattice else ()):
            if other is not None and other.node is not None and other.id not in known:
                world.inject(host, other.introduction(host, world.now))

    def watcher(self, log: JobLog) -> StartWatcher:
        """Return the watcher of the submission or the retry that is to start a log's attempt."""
        return _PredictingWatcher(self._recorder, log, lambda: self._world.now, self.sky_at)

    def _identity(self, name: str, job: JobId) -> JobId:
        host = self._world.host(name)
        now = host.local_time(self._world.now)
        if host.node is None:
            return identity_of(job, host.id, now)
        return host.node.scheduler.identity_for(job, now)

    def record(self, host: Host, effect: Effect) -> bool:
        """Record an effect if it is about a job, and return whether it was."""
        if not isinstance(effect, ReportJob) or host.node is None:
            return False
        recorder = self._recorder
        scheduler = host.node.scheduler
        log = recorder.log_of(effect.job, self._world.now)
        if effect.job in self._shared_ids:
            is_answer = effect.what in ("accepted", "refused")
            view = None if is_answer else scheduler.find(effect.job)
            origin = view.row.home if view and view.row.home else host.id
            log = recorder.jobs.get(recorder.job_key(effect.job, origin), log)
        if log is not None and effect.what == "accepted":
            durability = scheduler.catalogue.durability(effect.job)
            # A job that asks for five guardians is durable with three, and then survives one loss.
            log.durable_among = (
                min(durability.wanted, max(durability.disks, 3))
                if durability and durability.is_safe
                else 0
            )
        if log is not None and effect.what == "offered" and effect.shard is not None:
            job = scheduler.coordinator.store.jobs.get(effect.job)
            if job and not job.has_ended and (booking := job.watches[effect.shard].booking):
                log.expected[len(log.steps)] = booking.arrives_at
        if log is not None and effect.what == "started" and (view := scheduler.find(effect.job)):
            log.shards = view.size
        if log is None:  # The job may be the turn of a service.
            for warning in failing_service_warnings(host.node):
                recorder.warn(warning)
        recorder.record_report(log, effect, self._world.now)
        return True

    def view(self, job: JobId) -> JobView | None:
        """Return the latest state of a job that any running node has, or None."""
        log = self._recorder.jobs.get(job)
        if log is not None and log.original is not None:
            return self.view(self._recorder.job_key(log.original.job, log.node))
        if log is not None and log.removal is not None:
            return log.removal.view
        if log is not None and log.job in self._shared_ids:
            return job_view(self._world.hosts.values(), log.job, log.node)
        return job_view(self._world.hosts.values(), job)


class Uploads:
    """Stores the files of one request, and keeps them in case the request has to be repeated."""

    def __init__(self, store: Callable[[Content], Cid]) -> None:
        self._store = store
        self.blobs: dict[Cid, Content] = {}

    def add(self, data: Content) -> Cid:
        cid = self._store(data)
        self.blobs[cid] = data
        return cid


class _PredictingWatcher(StartWatcher):
    """A `StartWatcher` that also predicts the job's start, as a daemon's handler does."""

    def __init__(
        self,
        recorder: OutcomeRecorder,
        log: JobLog,
        now: Callable[[], Instant],
        sky_at: Callable[[Instant], Sky | None],
    ) -> None:
        super().__init__(recorder, log, now)
        self._sky_at = sky_at

    def prepared(self, host: Host, body: UserRequest) -> UserRequest:
        context = CallContext(host.running, EventClock(host.local_time(self._now())))
        return with_prediction(body, context, self._sky_at(self._now()))
