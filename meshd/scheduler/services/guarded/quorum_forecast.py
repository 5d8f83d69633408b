"""Predicts from the contact plan whether the guardians of a new service will keep a majority."""

from meshd.cluster.cluster import Cluster
from meshd.routing.router import Router
from meshd.scheduler.jobs.guardian.guardian_needs import steady_guardians
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.recruitment import contact_horizon
from protocols.types import Instant


def quorum_warnings(
    router: Router, cluster: Cluster, group: ServiceGroup, now: Instant
) -> list[str]:
    """Return a warning if no majority of a new service's guardians stays in contact.

    A group that is still forming is judged too, unless it belongs in orbit. It has by then invited
    the nodes that stay in contact, and the rest will come from passes.
    """
    definition = group.definition
    if router.plan_end is None or (definition.in_orbit and not group.is_formed):
        return []
    nodes = sorted(group.guardians if group.is_formed else (group.raft.me, *group.raft.others))
    majority = definition.guardians // 2 + 1
    until = contact_horizon(router, now)
    if any(
        len(steady_guardians(router, cluster, each, nodes, until, now)) >= majority
        for each in nodes
    ):
        return []
    return [
        f"{definition.name} has found no {majority} guardians that stay in contact with each "
        "other, so it will often lack a majority, and requests will then fail with no-quorum; "
        f"start it at one of {definition.guardians} stations that have slots and are linked on the "
        "ground, or with --guardians 1"
    ]
