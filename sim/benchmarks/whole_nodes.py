"""Runs a workload of the placement benchmark on whole simulated nodes.

The satellites, links and jobs are those of `PlacementRun`, but nothing of meshd is modelled: every
satellite gossips, routes, replicates its jobs with Raft and fetches blobs as a daemon does. Only
the bytes of large files move as flows.
"""

from dataclasses import replace
from functools import partial

from msgspec import UNSET

from meshd.core import RunShard, SendFrame
from meshd.network.blobs.paths import MULTIPATH_BYTES_MIN
from meshd.orbits.contacts import ContactPlan
from meshd.orbits.contacts.planned_links import links_in_plan
from protocols.errors import InputError
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import HOUR, MILLISECOND, SECOND, Cid, Duration, Instant
from sim.benchmarks.constellation import Layout, snapshot_of
from sim.benchmarks.frozen_router import frozen_plan
from sim.benchmarks.placement_run import PolicyScore
from sim.benchmarks.workloads import BenchmarkJob, PlacementWorkload, hosts_of, jobs_of, scored_jobs
from sim.engine.host import Host
from sim.engine.modelled_shards import TASK_HASHED_BYTES_MAX, task_command
from sim.engine.simulator import rare_collections
from sim.outcomes.recorder import JobLog
from sim.scenario.modelled_files import ModelledFiles
from sim.world import World
from sim.world_options import WorldOptions

START_NS = 5 * SECOND
"""Time that the nodes get for their handshakes before the workload begins."""

DEADLINE_NS = HOUR
"""Time after which a job fails, and with it the run."""

FLOW_TICK_NS = 20 * MILLISECOND
"""Interval at which the rates of flows are recomputed if inputs are large. It only adds delay."""

MODEL_BYTES = 100
"""Size of the model that all jobs share. The workloads count only inputs and outputs."""


def obstacle_to_whole_nodes(workload: PlacementWorkload) -> str:
    """Return why whole nodes cannot run a workload, or "" if they can."""
    obstacles = {
        "it lasts for hours": workload.passes,
        "its failed satellites go on coordinating their jobs": workload.failing,
        "its frozen satellites have a modelled sunlight": workload.crafts,
        "nodes choose their own interval for beacons": workload.has_stale_gossip,
    }
    return next((text for text, applies in obstacles.items() if applies), "")


class WholeNodeRun:
    """A simulation of whole nodes with one workload and seed."""

    def __init__(
        self, workload: PlacementWorkload, seed: int, layout: Layout | None = None
    ) -> None:
        assert not obstacle_to_whole_nodes(workload)
        self._workload = workload
        self._mesh = snapshot_of(seed, layout)
        self._hosts = hosts_of(seed, self._mesh.satellites, has_gpus=workload.gpu_load > 0)
        self._plan = frozen_plan(self._mesh)
        options = WorldOptions(
            roster="all",
            keeps_released_blobs=True,
            check_invariants=False,
            has_flows=True,
            transfer_memory_mb=workload.transfer_memory_mb,
            planned_links=links_in_plan(self._plan),
        )
        self.world = _BenchmarkWorld(seed, self._plan, options)
        if self.world.flows and workload.input_bytes >= MULTIPATH_BYTES_MIN:
            self.world.flows.tick_ns = FLOW_TICK_NS

    def run(self) -> PolicyScore:
        """Simulate until all scored jobs have finished, and return the score.

        The score's `messages` are all frames on all links, including gossip and acknowledgements.

        Raises:
            InputError: "bad-options" if no job is scored, or a scored job does not complete.
        """
        world = self.world
        jobs = jobs_of(self._workload, world.seed, self._hosts)
        scored = scored_jobs(self._workload, jobs, self._hosts)
        with rare_collections():
            self._start_nodes()
            handshakes = world.frames
            logs = {job: self._submit(job, number) for number, job in enumerate(jobs)}
            for job in scored:
                job.done_at = self._completion(logs[job]) - START_NS
        shards = sum(len(job.shards) for job in jobs)
        return PolicyScore.from_jobs(scored, (world.frames - handshakes) / shards)

    def _start_nodes(self) -> None:
        for name, host in zip(self._plan.names, self._hosts, strict=True):
            self.world.add(name, name, self._workload.work_policy(host), host.speed)
        self.world.start()
        self.world.run_until(START_NS)

    def _submit(self, job: BenchmarkJob, number: int) -> JobLog:
        """Advance to the arrival of a job, and submit it at its city's access satellite."""
        world = self.world
        workload = self._workload
        world.run_until(START_NS + job.at)
        home = self._plan.names[self._mesh.access[job.city]]
        files = ModelledFiles(world.seed, partial(world.store, home), TASK_HASHED_BYTES_MAX)
        shards = []
        for index, shard in enumerate(job.shards):
            cid = files.add(workload.input_bytes, number, index)
            world.true_work_ns[cid] = shard.work_ns
            command = task_command(workload.output_bytes, index)
            shards.append(ShardSpec(cid, command=command, weight=shard.estimate_ns / SECOND))
        spec = JobSpec(
            "judged",
            "onnx",
            tuple(shards),
            model=files.add(MODEL_BYTES, "model"),
            estimate_s=1.0,
            output_bytes=workload.output_bytes,
            limits=Limits(wall_s=DEADLINE_NS / SECOND, gpus=job.gpus or UNSET),
            deadline_s=DEADLINE_NS / SECOND,
            sink=world.hosts[home].id,
        )
        return world.recorder.jobs[world.submit(home, spec)]

    def _completion(self, log: JobLog) -> Instant:
        """Advance until a job has ended, and return the time at which it completed."""
        self.world.run_while(lambda: not (log.endings or log.refusal), log.at + DEADLINE_NS)
        if "completed" not in log.endings:
            _, code = log.refusal or next(iter(log.endings.values()), (0, "deadline"))
            problem = f"whole nodes did not complete a job of the world {self._workload.name}"
            advice = "use smaller inputs or a larger constellation"
            raise InputError("bad-options", f"{problem} ({code}): {advice}")
        return log.endings["completed"][0]


class _BenchmarkWorld(World):
    """A world that counts frames, and whose shards take their true time, not their estimate."""

    def __init__(self, seed: int, plan: ContactPlan, options: WorldOptions) -> None:
        super().__init__(seed, plan, physics=options)
        self.true_work_ns: dict[Cid, Duration] = {}
        """The run time of each shard at speed 1, by its input."""
        self.frames = 0
        self.handlers[SendFrame] = self._send_frame
        self.trace.is_hashed = False

    def _send_frame(self, host: Host, effect: SendFrame) -> None:
        self.frames += 1
        self.links.send(host, effect)

    def _run_shard(self, host: Host, shard: RunShard) -> None:
        super()._run_shard(host, replace(shard, estimate_ns=self.true_work_ns[shard.inputs[0]]))
