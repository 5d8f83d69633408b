"""The contact plan of a small lattice, by which the simulator opens and delays its links.

The nodes never see this plan. They compute their own links, so a run also tests that they agree
with it.
"""

from contextlib import suppress

import numpy as np

from meshd.base.mesh_tables import Subset
from meshd.orbits.contacts import policy_for
from meshd.orbits.contacts.plan import (
    ContactColumns,
    ContactPlan,
    PlanHeader,
    assemble,
    plan_digest,
)
from meshd.orbits.contacts.trajectory import make_trajectory
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky import sky_from_preset
from protocols.errors import MeshError
from protocols.types import Instant
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import Scenario

WHOLE_LATTICE_MAX = 5_000
"""Maximum number of sites in a lattice of which every site is simulated as a whole node."""

ALL_WHOLE = f'a whole node at every site: whole = "all", and at most {WHOLE_LATTICE_MAX:,} sites'
"""The end of an error message about a feature that a lattice with dormant satellites lacks."""


def has_lattice(scenario: Scenario) -> bool:
    """Return whether a scenario's link policy is `lattice`, by choice or by default."""
    if scenario.link.isl is None and scenario.constellation:
        with suppress(MeshError):  # `build_topology` reports an invalid constellation
            return policy_for(sky_from_preset(scenario.constellation)).isl == "lattice"
    return scenario.link.isl == "lattice"


def is_lazy(scenario: Scenario, lattice: Lattice) -> bool:
    """Return whether the sites of a scenario's lattice become whole only when they are reached.

    Raises:
        ScenarioError: If the scenario asks for something that this choice rules out.
    """
    node = scenario.node
    is_large = lattice.n_sites > WHOLE_LATTICE_MAX
    if is_large and node.whole == "all":
        message = (
            f"this lattice has {lattice.n_sites:,} sites, and at most {WHOLE_LATTICE_MAX:,} can "
            'all be whole nodes: set whole = "reached", or use a smaller constellation'
        )
        raise ScenarioError(message, "node.whole")
    if not is_large and node.whole != "reached":
        return False
    needs = {
        "subset": scenario.subset != Subset(),
        "node.roster": node.roster not in (None, "neighbours"),
    }
    for key in filter(needs.get, needs):
        raise ScenarioError(f"{key} needs {ALL_WHOLE}", key)
    return True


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
    back_bps = np.array([lattice.rate_bps(c.peer, site) for site, c in contacts], np.float64)
    return assemble(header, columns, trajectory, trajectory.light_time_ns, back_bps=back_bps)
