"""Question: on a moving shell, how often do meshd and plain SWIM declare a live node dead?

Method: there are 144 satellites in 12 planes and 8 cities, which have no satellite in view for
minutes at a time. 1% of frames are lost; for SWIM, 1% of messages are lost end to end, regardless
of the number of hops. For four minutes, a different satellite is paused for 6 s every 15 s. Then
one stops permanently. This runs once with meshd's nodes, simulating every frame, and once with SWIM
using memberlist's defaults (`sim/benchmarks/swim.py`). A false death is counted when any node
declares a running node dead (meshd's state `gone`). For the permanent stop, the experiment measures
when the first node knows and when 90% do, because cities in a coverage gap receive no gossip.

Expectation: SWIM declares a city dead in every gap longer than its suspicion timeout of 12 s, and
takes longer than 12 s to detect the stop. meshd detects it within 2.2 s, with no false deaths.
"""

import numpy as np
from scipy.sparse import coo_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.benchmarks.swim import SwimGroup
from sim.engine.random_streams import random_stream
from sim.scenario.actions import Pause, Resume
from sim.world import World

SETTLE_S = 20
"""Seconds that the mesh runs before the first pause."""

PAUSES = 16
"""Number of temporary pauses, each of a different satellite."""

PERIOD_S = 15
"""Seconds from the start of one pause to the start of the next."""

PAUSED_S = 6
"""Duration of each temporary pause, in seconds."""

LAST_S = 30
"""Seconds allowed for detecting the permanent stop."""

STEP_NS = 100 * MILLISECOND
"""Interval at which meshd's nodes are polled for false deaths."""

SCENARIO = {
    "constellation": "D:550:53:144/12/5",
    "stations": ["London", "Sydney", "New York", "Tokyo", "Nairobi", "Singapore", "Lagos", "Lima"],
    "duration": f"{SETTLE_S + PAUSES * PERIOD_S + LAST_S}s",
    "sample_every": "60s",
    "link": {"loss": 0.01, "lost_frames": "dropped"},
    "node": {"roster": "all", "beats": "frames"},
    "expect": {
        "ours_false_deaths": 0,
        "ours_first_s_max": 2.5,
        "ours_90_s_max": 3.5,
        "swim_false_deaths_min": 1,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    assert world.plan is not None
    sites = [number * 9 % 144 for number in range(PAUSES + 1)]
    return {**_ours(world, sites), **_swim(world.seed, world.plan, sites)}


def _ours(world: World, sites: list[int]) -> dict[str, float]:
    names = list(world.hosts)
    world.run_for(SETTLE_S * SECOND)
    began = world.now
    carried = world.medium.bytes_carried
    false = 0
    for site in sites[:-1]:
        world.injector.table[Pause](Pause(nodes=names[site]))
        false += _watch(world, PAUSED_S, {site})
        world.injector.table[Resume](Resume(nodes=names[site]))
        world.run_for(SECOND)  # Give the resumed node time to announce that it is alive.
        false += _watch(world, PERIOD_S - PAUSED_S - 1, set())
    spent = (world.now - began) / SECOND
    rate = (world.medium.bytes_carried - carried) / spent / len(names)
    last = sites[-1]
    at = world.now
    world.injector.table[Pause](Pause(nodes=names[last]))
    node = world.host(names[last]).id
    others = [name for name in names if name != names[last]]
    knew: dict[str, Instant] = {}
    while len(knew) < len(others) and world.now < at + LAST_S * SECOND:
        world.run_for(STEP_NS // 10)
        for name in others:
            if name not in knew and world.node(name).membership.verdict(node) == "gone":
                knew[name] = world.now
    times = sorted(knew.values())
    return {
        "ours_false_deaths": false,
        "ours_first_s": (times[0] - at) / SECOND if times else LAST_S,
        "ours_90_s": _rank(times, len(others), at),
        "ours_bytes_per_second_per_node": rate,
    }


def _watch(world: World, seconds: int, still: set[int]) -> int:
    """Run for `seconds`, and count the (node, peer) pairs in which a running peer is declared dead.

    `still` holds the indices of the paused hosts, which are ignored.
    """
    wrong: set[tuple[str, str]] = set()
    running = {host.id: host for host in world.hosts.values() if host.index not in still}
    for _ in range(seconds * SECOND // STEP_NS):
        world.run_for(STEP_NS)
        for host in running.values():
            gone = host.node.membership.gone if host.node else ()
            wrong |= {(host.id, node) for node in gone if node in running}
    return len(wrong)


def _swim(seed: int, plan: ContactPlan, sites: list[int]) -> dict[str, float]:
    group = SwimGroup(plan.n_sites, _delays(plan), 0.01, random_stream(seed, "swim"))
    group.run_until(SETTLE_S * SECOND)
    began = group.now
    sent = group.sent_bytes
    still = dict[int, tuple[Instant, Instant]]()
    for site in sites[:-1]:
        group.pause(site, group.now + PAUSED_S * SECOND)
        still[site] = (group.now, group.now + (PAUSED_S + 1) * SECOND)
        group.run_until(group.now + PERIOD_S * SECOND)
    rate = (group.sent_bytes - sent) / ((group.now - began) / SECOND) / plan.n_sites
    last = sites[-1]
    at = group.now
    group.pause(last, at + 3_600 * SECOND)
    still[last] = (at, at + 3_600 * SECOND)
    group.run_until(at + LAST_S * SECOND)
    false = [
        (who, of)
        for when, who, of in group.deaths
        if not still.get(of, (0, 0))[0] <= when < still.get(of, (0, 0))[1] and when >= began
    ]
    times = sorted(when for when, _, of in group.deaths if of == last and when >= at)
    return {
        "swim_false_deaths": len(false),
        "swim_nodes_falsely_dead": len({of for _, of in false}),
        "swim_first_s": (times[0] - at) / SECOND if times else LAST_S,
        "swim_90_s": _rank(times, plan.n_sites - 1, at),
        "swim_bytes_per_second_per_node": rate,
    }


def _rank(times: list[Instant], count: int, at: Instant) -> float:
    """Return the seconds from `at` until 90% of `count` nodes knew, or `LAST_S` if fewer did."""
    rank = count * 9 // 10
    return (times[rank] - at) / SECOND if len(times) > rank else LAST_S


def _delays(plan: ContactPlan):  # type: ignore[no-untyped-def]
    """Return a function that gives the shortest-path delay between two sites, or None if no path.

    The paths are recomputed for every ten seconds of simulated time.
    """
    found: dict[int, np.ndarray] = {}

    def delay(a: int, b: int, now: Instant) -> Duration | None:
        tick = now // (10 * SECOND)
        if tick not in found:
            at = plan.start + tick * 10 * SECOND
            pairs = plan.open_at(at)
            light = [plan.light_time_ns(low, high, at) for low, high in pairs]
            ends = ([low for low, _ in pairs], [high for _, high in pairs])
            graph = coo_array((light, ends), shape=(plan.n_sites, plan.n_sites))
            found.clear()
            found[tick] = dijkstra(graph.tocsr(), directed=False)
        delay_ns = found[tick][a, b]
        return None if np.isinf(delay_ns) else int(delay_ns)

    return delay
