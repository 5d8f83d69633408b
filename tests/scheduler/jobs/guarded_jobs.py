"""Simulated meshes and submissions for the tests of what an accepted job survives."""

from itertools import combinations

import msgspec
from msgspec import UNSET

from meshd.core import JobSubmitted, ReportJob
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, SECOND, JobId
from sim.outcomes.recorder import JobLog
from sim.world import World
from sim.world_options import WorldOptions


def full_mesh(names="abc", **options):
    """Return a world in which every pair of nodes has a cable, and all know each other."""
    world = World(1, start=1_000 * SECOND, physics=WorldOptions(**options))
    for name in names:
        world.add(name)
    world.start()
    for here, there in combinations(names, 2):
        world.connect(here, there, 5 * MILLISECOND)
    world.run_for(6 * SECOND)
    return world


def spec_of(world, sink, word="work", **changes):
    options = {"estimate_s": 20.0, "deadline_s": 300.0, **changes}
    return JobSpec(word, "onnx", (ShardSpec(command=(word,)),), sink=world.host(sink).id, **options)


def submit(world, name, job, spec, strict_s=0, is_bare=False):
    """Submit a job under a chosen id as the API does, and return its identity."""
    host = world.host(name)
    identity = JobId(job) if is_bare else host.node.scheduler.identity_for(JobId(job), world.now)
    world.recorder.jobs.setdefault(identity, JobLog(identity, host.id, world.now, 1, spec.name))
    strict_ns = strict_s * SECOND or UNSET
    world.inject(host, JobSubmitted(identity, msgspec.msgpack.encode(spec), UNSET, job, strict_ns))
    return identity


def answers(world):
    """Return a list that collects (node, what, code) of each report that a submitter waits for."""
    found = []
    handle = world.handlers[ReportJob]

    def watch(host, report):
        if report.what in ("accepted", "refused"):
            found.append((host.name, report.what, report.code))
        handle(host, report)

    world.handlers[ReportJob] = watch
    return found


def seed_guardians(world):
    """Run a short job at a, whose guardians' replies let the next job name them at once."""
    submit(world, "a", "first", spec_of(world, "b", "first", estimate_s=0.1))
    world.run_for(SECOND // 2)


def status_at(world, name, job) -> JobStatus | None:
    view = world.node(name).scheduler.find(job)
    return view and view.row.status


def guardians_at(world, name, job):
    return sorted(map(world.name_of, world.node(name).scheduler.replicator.members_of(job)))
