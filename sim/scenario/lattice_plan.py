"""The contact plan of a small lattice, by which the simulator opens and delays its links.

The nodes never see this plan. They compute their own links, so a run also tests that they agree
with it.
"""

from __future__ import annotations

import numpy as np

from meshd.contacts.plan import ContactColumns, ContactPlan, PlanHeader, assemble, plan_digest
from meshd.contacts.trajectory import make_trajectory
from meshd.lattice import Lattice
from protocols.types import Instant
from sim.scenario.errors import ScenarioError

WHOLE_LATTICE_MAX = 5_000
"""Maximum number of sites in a lattice of which every site is simulated as a whole node."""


def check_whole_lattice(lattice: Lattice) -> None:
    """Raise `ScenarioError` if a lattice is too large to have a whole node at every site."""
    if lattice.n_sites > WHOLE_LATTICE_MAX:
        message = (
            f"this lattice has {lattice.n_sites:,} sites, and at most {WHOLE_LATTICE_MAX:,} can be "
            "simulated as whole nodes: use a smaller constellation"
        )
        raise ScenarioError(message, "constellation")


def plan_of_lattice(lattice: Lattice, start: Instant, end: Instant) -> ContactPlan:
    """List all contacts of a lattice in the window [start, end)."""
    sky = lattice.sky
    contacts = [
        (site, contact)
        for site in range(lattice.n_satellites)
        for contact in lattice.contacts_of(site, start, end)
        if site < contact.peer
    ]
    rows = [(site, contact.peer, contact.begin, contact.finish) for site, contact in contacts]
    a, b, begin, finish = np.array(rows, np.int64).reshape(-1, 4).T
    rates = np.array([contact.rate_bps for _, contact in contacts], np.float64)
    ids = sky.digest, lattice.policy.code
    digest = plan_digest(*ids, start, end)
    header = PlanHeader(*ids, digest, tuple(sky.names), tuple(sky.kinds), start, end)
    trajectory = make_trajectory(sky, start, end)
    columns = ContactColumns(a, b, begin, finish, rates)
    return assemble(header, columns, trajectory, trajectory.light_time_ns)
