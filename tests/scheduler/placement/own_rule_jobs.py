"""Runs a simulated job under a user's placement rule."""

from msgspec.structs import replace

from meshd.base.intake.functions import UserFunction
from meshd.orbits.sky import WALKER_EPOCH
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.cid import cid_of
from protocols.types import MILLISECOND, SECOND
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World, submit_job
from sim.world_options import WorldOptions


def rule(source):
    return UserFunction("mine.py", "place", source)


def run_job(source, keep_going=False, **job):
    """Run a job from the first of four nodes in a line, and return the world and the job."""
    world = World(1, None, WALKER_EPOCH, WorldOptions(placement=source and rule(source)))
    for name in "abcd":
        world.add(name, work=WorkPolicy(1))
    world.start(*"abcd")
    for a, b in ("ab", "bc", "cd"):
        world.connect(a, b, MILLISECOND)
    world.run_for(5 * SECOND)
    submit = Submit(source="a", sink="a", **{"estimate_s": 2.0, **job})
    if keep_going:
        inputs, model = job_files(world.seed, submit, 0)
        spec = modelled_job(submit, world.host("a").id, [*map(cid_of, inputs)], cid_of(model))
        name = world.submit("a", replace(spec, keep_going=True), [*inputs, model])
    else:
        name = submit_job(world, submit)
    world.run_for(40 * SECOND)
    return world, world.node("a").scheduler.find(name)
