"""Decides which of the generated work may leave its operator, in a mesh that several share."""

from random import Random

from msgspec.structs import replace

from protocols.jobspec import ANY_OPERATOR
from sim.scenario.actions import Action, Serve, ServeModel, Submit
from sim.scenario.schema import Scenario

CONFINED_SHARE = 1 / 2
"""Probability that a job which needs no other operator keeps the default placement."""


def with_shared_work(rng: Random, scenario: Scenario) -> Scenario:
    """Return the scenario with its work allowed on any operator's nodes, except for some jobs.

    Faults are drawn so that the whole mesh can finish the work, but one operator may not.
    """
    if scenario.node.operators < 2:
        return scenario
    jobs = tuple(
        job if _needs_only_its_home(job) and rng.random() < CONFINED_SHARE else _shared(job)
        for job in scenario.jobs
    )
    return replace(scenario, jobs=jobs, timeline=tuple(map(_shared, scenario.timeline)))


def _needs_only_its_home(job: Submit) -> bool:
    """Return whether a job asks for no particular or second node, and no other job repeats it."""
    return job.verify == "none" and not (job.on or job.id or job.publish or job.memory_mb)


def _shared[T: Action](action: T) -> T:
    is_placed = isinstance(action, Submit | Serve | ServeModel)
    return replace(action, operator=ANY_OPERATOR) if is_placed else action
