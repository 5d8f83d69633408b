"""Pairwise coverage of a fuzzing campaign: which capabilities have met which faults in one run."""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from sim.faults.registry import (
    ANNOUNCED_OUTAGE,
    CREDENTIAL_LIES,
    FAULTS,
    IDENTITY_LIES,
    SHORTAGE_FAULTS,
    SICK_DISK_FAULTS,
)
from sim.fuzz.lasting import LASTING_FAULTS
from sim.fuzz.overload import OVERLOAD, THIN_LINK
from sim.fuzz.pass_errors import ERRORS
from sim.scenario.actions import (
    Action,
    Bootstrap,
    OpenStream,
    PublishSky,
    Serve,
    ServeModel,
    StartResidentAction,
    StopModel,
    Submit,
)
from sim.scenario.schema import Scenario

FAULT_KINDS = (
    *(*FAULTS, ANNOUNCED_OUTAGE.name, *LASTING_FAULTS, *ERRORS, OVERLOAD, THIN_LINK),
    *(*CREDENTIAL_LIES, *IDENTITY_LIES, *SICK_DISK_FAULTS, *SHORTAGE_FAULTS),
)
"""The names of all kinds of fault that the generator can draw."""


def _has_job(test: Callable[[Submit], object]) -> Callable[[Scenario], bool]:
    return lambda scenario: any(map(test, scenario.jobs))


def _has_action(
    kind: type[Action], test: Callable[[Any], object] = lambda action: True
) -> Callable[[Scenario], bool]:
    return lambda scenario: any(type(each) is kind and test(each) for each in scenario.timeline)


def _has_colliding_ids(scenario: Scenario) -> bool:
    submissions = {(job.id, job.source) for job in scenario.jobs if job.id}
    return len(submissions) > len({job_id for job_id, _ in submissions})


CONFIGURED: dict[str, Callable[[Scenario], object]] = {
    "cables": lambda scenario: scenario.cables,
    "contact gaps": lambda scenario: scenario.contacts,
    "constellation": lambda scenario: scenario.constellation and scenario.link.isl != "lattice",
    "lattice": lambda scenario: scenario.link.isl == "lattice",
    "operators": lambda scenario: scenario.node.operators,
    "power": lambda scenario: scenario.node.craft != "none",
    "bootstrap": _has_action(Bootstrap),
    "versions of the sky": _has_action(PublishSky),
    "packets": lambda scenario: scenario.packets,
    "durable packets": lambda scenario: any(flow.durable for flow in scenario.packets),
    "letters": lambda scenario: scenario.letters,
    "ordered letters": lambda scenario: any(flow.stream for flow in scenario.letters),
    "jobs": lambda scenario: scenario.jobs,
    "stages": _has_job(lambda job: job.stages > 1 or job.gather),
    "verification": _has_job(lambda job: job.verify != "none"),
    "checkpoints": _has_job(lambda job: job.checkpoint_s),
    "varying outputs": _has_job(lambda job: job.varying),
    "tiny shards": _has_job(lambda job: job.estimate_s < 0.05),
    "five guardians": _has_job(lambda job: job.guardians == 5),
    "strict submission": _has_job(lambda job: job.strict),
    "colliding ids": _has_colliding_ids,
    "services": _has_action(Serve),
    "resident programs": _has_action(StartResidentAction),
    "streams": _has_action(OpenStream),
    "served models": _has_action(ServeModel),
    "language models": _has_action(ServeModel, lambda action: action.stages),
    "stopped models": _has_action(StopModel),
}
"""The capabilities that a scenario's text shows, each with a test for it."""

OBSERVED = {
    "cancel": "a job was cancelled",
    "retry": "a job was retried",
    "sink failover": "the sink of a job was lost for good",
    "split jobs": "a job was split into child jobs",
    "work stealing": "a shard moved to an idle node",
}
"""The capabilities that count only if a run really used them, each with its coverage label."""


def capabilities_of(scenario: Scenario, reached: Mapping[str, int]) -> tuple[str, ...]:
    """Return the capabilities that a run has exercised, given its coverage counters."""
    configured = (name for name, test in CONFIGURED.items() if test(scenario))
    return (*configured, *(name for name, label in OBSERVED.items() if reached.get(label)))


def all_pairs() -> Iterator[tuple[str, str]]:
    """Yield every (capability, fault) pair."""
    return ((name, fault) for name in (*CONFIGURED, *OBSERVED) for fault in FAULT_KINDS)


def never_met(met: Collection[tuple[str, str]]) -> dict[str, list[str]]:
    """Return the faults that each capability is not paired with in `met`, if there are any."""
    missing: dict[str, list[str]] = {}
    for capability, fault in all_pairs():
        if (capability, fault) not in met:
            missing.setdefault(capability, []).append(fault)
    return missing
