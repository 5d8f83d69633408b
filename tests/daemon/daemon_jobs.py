"""Submits jobs to real daemons, with predicates for what a test waits for."""

from pathlib import Path

import msgspec

from meshd.core import JobSubmitted
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.jobspec import JobSpec
from protocols.types import JobId

EXAMPLE = Path(__file__).parents[2] / "meshd/examples/digits"
"""Directory of the digit-recognition example, with its model and images."""


def commands(name: str, **work: object) -> Config:
    """Return the configuration of a daemon with two slots that runs command jobs."""
    return Config(name=name, allow_command=True, slots=2, **work)  # type: ignore[arg-type]


def submit(daemon: Daemon, job: str, spec: JobSpec) -> None:
    daemon.driver.post(JobSubmitted(JobId(job), msgspec.msgpack.encode(spec)))


def job_of(daemon: Daemon, job: str) -> JobView | None:
    return daemon.node.scheduler.coordinator.find(JobId(job))


def completed(daemon: Daemon, job: str) -> bool:
    view = job_of(daemon, job)
    return view is not None and view.row.status is JobStatus.COMPLETED


def knows(daemon: Daemon, *names: str) -> bool:
    known = {member.presence.name for member in daemon.node.cluster.directory.members.values()}
    return set(names) <= known


def reaches(daemon: Daemon, other: Daemon) -> bool:
    now = daemon.shared.clock.now()
    return daemon.node.router.next_hop(other.identity.node_id, now) is not None


def can_place_on(daemon: Daemon, other: Daemon) -> bool:
    """Return whether `daemon` has a route to `other` and a recent load beacon from it."""
    loads = daemon.node.scheduler.loads.view(daemon.shared.clock.now())
    return other.identity.node_id in loads and reaches(daemon, other)
