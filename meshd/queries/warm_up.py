"""Calls every kernel once, so that a daemon never waits for the compiler while its clock runs.

Numba compiles a kernel at its first call and caches the machine code on disk. Compiling all kernels
takes half a minute, so `meshd/host/adapters/compiler.py` does it at installation or on first use.
Each process then loads only the code that it needs.
"""

from dataclasses import replace

import numpy as np

from meshd.orbits.contacts import (
    ContactPlan,
    LinkPolicy,
    build_plan,
    plan_from_contacts,
    policy_for,
)
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.kernels.graph import snapshot_at
from meshd.orbits.kernels.next_hops import all_next_hops
from meshd.orbits.sky import WALKER_EPOCH, Elements, find_city, sky_from_catalog, sky_from_preset
from meshd.orbits.sky.elements import make_catalog
from meshd.orbits.sky.sky import Kind
from meshd.orbits.sky.sources import sky_from_constellation
from meshd.orbits.sky.tables import Segment, Tables
from meshd.queries.timeline import timeline_of
from meshd.routing.earliest_arrival import earliest_arrival, earliest_arrival_at
from meshd.routing.graph import graph_of
from meshd.routing.overlay import EMPTY, Overlay
from meshd.routing.shortest_path import snapshot_tree
from meshd.routing.table import TableRequest
from protocols.types import MILLISECOND, MINUTE, NodeId

WINDOW = (WALKER_EPOCH, WALKER_EPOCH + 2 * MINUTE)
"""Time window of the small contact plans that are built to trigger compilation."""


def compile_all() -> None:
    """Compile all planning and routing kernels by calling them on a small constellation."""
    _warm_routes(compile_plans())
    compile_tables()


def compile_for_demo() -> None:
    """Compile or load only the kernels that the main demo calls."""
    _warm_searches(_iridium_plan())


def compile_iridium_timeline() -> None:
    """Compile the kernels that build a plan with Iridium's link policy, and search a timeline."""
    plan = _iridium_plan()
    timeline_of(plan, (plan.index_of("London"), plan.index_of("Sydney")), WINDOW)


def compile_dijkstra() -> None:
    """Compile the earliest-arrival search to all sites."""
    earliest_arrival(_plan_of_contacts(), 0, WINDOW[0])


def compile_a_star() -> None:
    """Compile the earliest-arrival search to one target, and the search for its lower bounds."""
    plan = _plan_of_contacts()
    earliest_arrival_at(plan, 0, WINDOW[0], EMPTY, plan.index_of("Sydney"))


DEMO_PARTS = (compile_dijkstra, compile_a_star, compile_iridium_timeline)
"""The work of `compile_for_demo`, beginning with the part that the demo spends most time in."""


def _iridium_plan() -> ContactPlan:
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    return build_plan(sky, policy_for(sky), *WINDOW)


def compile_plans() -> ContactPlan:
    """Compile the kernels that build contact plans, and return one of the plans built."""
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    policy = replace(policy_for(sky), sun_exclusion_deg=1.0, slew_max_deg_s=1.0)
    for isl in ("fitted", "plus-grid"):
        plan = build_plan(sky, replace(policy, isl=isl, ground="highest"), *WINDOW)
    # With rules=2, so few satellites would all be paired from scratch instead of incrementally.
    _warm_update(replace(policy, isl="fitted", rules=1))
    return plan


def _warm_update(policy: LinkPolicy) -> None:
    """Compile the incremental plan update, by changing the orbit of one of six satellites."""
    row = [
        Elements(f"sat-{n}", n + 1, WALKER_EPOCH, 53.0, 0.0, 1e-4, 0.0, 10.0 * n, 15.2)
        for n in range(6)
    ]
    sky = sky_from_catalog(make_catalog(enumerate(row)))
    update_plan(build_plan(sky, policy, *WINDOW), 0, replace(row[0], mean_anomaly_deg=1.0))


def compile_routes() -> None:
    """Compile the routing kernels. This can run in parallel with `compile_plans`."""
    _warm_routes(_plan_of_contacts())


def _plan_of_contacts() -> ContactPlan:
    """Return a plan of explicit contacts, which needs none of the kernels that build plans."""
    contacts = [(site, site + 1, *WINDOW) for site in range(3)]
    kinds: tuple[Kind, ...] = ("ground", "satellite", "satellite", "ground")
    names = ("London", "one", "other", "Sydney")
    return plan_from_contacts(kinds, contacts, MILLISECOND, names=names)


def compile_tables() -> None:
    """Compile the ephemeris kernels, using a two-hour table of one elliptical orbit."""
    instants = WALKER_EPOCH + MINUTE * np.arange(120, dtype=np.int64)
    sky = sky_from_constellation("D:900/600/0:53:1/1/0").sky
    states = np.concatenate(sky.states_at(instants), axis=2)[:, 0]
    segment = Segment("one", instants, states, WALKER_EPOCH, int(instants[-1]), "hermite", 5, "")
    tables = Tables.of([segment])
    tables.states(instants)
    tables.orbits(instants)


def _warm_routes(plan: ContactPlan) -> None:
    """Run every kind of route search once, including those that fill forwarding tables."""
    _warm_searches(plan)
    graph = graph_of(plan)
    assert graph is not None
    ends = np.array([plan.index_of("London"), plan.index_of("Sydney")], dtype=np.int32)
    all_next_hops(snapshot_at(graph, WINDOW[0]), ends)
    nodes = {NodeId(name): site for site, name in enumerate(plan.names)}
    assert TableRequest(NodeId("London"), plan, EMPTY, nodes).table(WINDOW[0]).entries


def _warm_searches(plan: ContactPlan) -> None:
    """Run every kind of search for a single route once, from London to Sydney."""
    start = WINDOW[0]
    london = plan.index_of("London")
    sydney = plan.index_of("Sydney")
    graph = graph_of(plan)
    assert graph is not None
    assert snapshot_tree(graph, london, start).one_way_ns(sydney) is not None
    assert earliest_arrival_at(plan, london, start, EMPTY, sydney).path(sydney)
    overlay = Overlay(dead=frozenset({(0, 1)}), standing={london: ((sydney, MINUTE),)})
    assert earliest_arrival(plan, london, start, overlay).arrival(sydney) is not None
    timeline_of(plan, (london, sydney), WINDOW)


def load_compiled() -> None:
    """Load the cached machine code of the earliest-arrival searches into this process.

    Loading takes 0.7 s, which would otherwise block a daemon's event loop at its first route.
    """
    standing = Overlay(standing={0: ((1, MINUTE),)})
    start = WALKER_EPOCH
    plan = _iridium_plan()
    london = plan.index_of("London")
    sydney = plan.index_of("Sydney")
    assert earliest_arrival_at(plan, london, start, EMPTY, sydney).path(sydney)
    earliest_arrival(plan, london, start, standing)
