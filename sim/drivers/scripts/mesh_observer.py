"""`MeshObserver`, the calls with which an experiment reads nodes, metrics and tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np
from msgspec.structs import astuple

from meshd.base.names import not_found
from protocols.errors import InputError
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.engine.identity import node_id
from sim.lazy_world import LazyWorld
from sim.outcomes.metrics import RunMetrics, compute_metrics
from sim.outcomes.node_state import Beliefs, NodeState, ObservedLink, true_state, with_sunlight
from sim.outcomes.outcome import RequestOutcome, ShardRun
from sim.outcomes.run_tables import RUN_TABLES, Frame, frame_of
from sim.outcomes.shard_runs import RUNS_MAX
from sim.scenario.errors import ScenarioError, Unsupported
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import WHOLE_MODES
from sim.scenario.times import RunTime, instant_of
from sim.world import World

if TYPE_CHECKING:
    from sim.predicted_sky import PredictedSky

TABLES = ("nodes", "links", "metrics", *RUN_TABLES)
"""The names of the tables that `MeshObserver.table` returns."""


class MeshObserver:
    """The part of `ExperimentMesh` that observes a run. None of its calls changes the run."""

    def __init__(self, runner: ScenarioRunner) -> None:
        self._runner = runner
        self._mesh = runner.mesh

    @property
    def sky(self) -> PredictedSky:
        """The predicted positions, links and routes, by default those of the present instant.

        Times count from the start of the run. Faults and `[truth]` do not change the prediction.
        Queries call your own link and routing functions again.

        Raises:
            Unsupported: If the scenario has `members` instead of orbits.
        """
        from sim.predicted_sky import RunSky  # Most runs need none of the queries that it imports.

        runner = self._runner
        if runner.setting.sky is None:
            raise Unsupported("members have no sky: use `constellation` or `catalog`")
        return RunSky(runner.setting, runner.scenario.start, self._mesh.now)

    def links(self, *, lasers_only: bool = False) -> list[tuple[str, str]]:
        """Return the sorted pairs of nodes that have a cable or a predicted contact now.

        Faults and `[truth]` do not change the list. It is available in every mode and driver.

        Args:
            lasers_only: Leave out the links of ground stations.

        Raises:
            Unsupported: In a lattice with `whole = "reached"`, which has no list of links.
        """
        setting = self._runner.setting
        if setting.is_lazy:
            advice = 'use `sky.graph(around=NAME)`, or set node.whole = "all"'
            raise Unsupported(f"this lattice has no list of links: {advice}")
        now = self._mesh.now
        return setting.links_during(now, now + 1, lasers_only=lasers_only)

    async def state(self, node: str, *, seen_by: str | None = None) -> NodeState:
        """Return a node's charge, temperature, sunlight, work and links.

        Args:
            node: Name of the node to observe.
            seen_by: Name of the node whose belief is returned instead of the truth. A policy that
                is to run on board may use only that. A node that is down knows nothing.

        Raises:
            ScenarioError: If a name matches no node.
            InputError: "unsupported-action" unless the `heap` driver simulates whole nodes.
        """
        return self._observe(self._select(node)[:1], seen_by, "state")[0]

    async def states(self, *nodes: str, seen_by: str | None = None) -> dict[str, NodeState]:
        """Return what `state` does for several nodes, by name.

        Args:
            nodes: Names or patterns of the nodes. By default, all of `names` are observed.
            seen_by: Name of the node whose beliefs are returned instead of the truth.
        """
        names = self._select(*nodes) if nodes else self._runner.setting.names
        return {each.node: each for each in self._observe(names, seen_by, "states")}

    async def shard_runs(self) -> tuple[ShardRun, ...]:
        """Return where and when shards have really run so far, in the order of their start.

        Runs that failed or have not ended are included. A run in a child job has the child's id
        and shard number.

        Raises:
            InputError: "unsupported-action" under any driver but `heap`.
        """
        runs = tuple(self._modelled("shard_runs").world.recorder.runs)
        if len(runs) >= RUNS_MAX:
            self._runner.warn_at_line(f"`shard_runs` has only the first {RUNS_MAX:,} runs")
        return runs

    async def requests(self) -> tuple[RequestOutcome, ...]:
        """Return the requests to served models so far, with the node that has answered each."""
        return (await self._runner.outcome()).requests

    def distance_km(self, a: str, b: str, *, at_s: RunTime | None = None) -> float:
        """Return the straight distance between two satellites or stations, even dormant ones.

        Args:
            at_s: The time since the start or a `datetime`, if it is not now.

        Raises:
            NotFound: "unknown-site" if a name is not that of a satellite or station.
            ScenarioError: If the mesh has no orbits, or `at_s` is outside the run.
            InputError: "unsupported-action" under any driver but `heap`.
        """
        world = self._modelled("distance_km").world
        geometry = world.geometry
        scenario = self._runner.scenario
        if not geometry.has_orbits:
            raise ScenarioError("a distance needs orbits: use `constellation` or `catalog`")
        duration_s = (scenario.end - scenario.start) / SECOND
        at = world.now if at_s is None else instant_of(at_s, scenario.start)
        if at_s is not None and not scenario.start <= at <= scenario.end:
            raise ScenarioError(f"`at_s` must be from 0 to {duration_s:g} s; it is {at_s!r}")
        sites = np.array([geometry.index_of(str(name)) for name in (a, b)])
        here, there = geometry.positions_km(sites, np.full(2, at, np.int64))
        return float(np.linalg.norm(there - here))

    async def metrics(self) -> dict[str, float]:
        """Return the metrics of the run so far by name, with NaN where nothing was measured.

        Those that come from samples, such as `alive`, are as old as the latest sample.
        """
        return compute_metrics(await self._runner.outcome())

    async def table(self, name: str, *, seen_by: str | None = None) -> Frame:
        """Return a table of the run so far as a pandas DataFrame.

        Args:
            name: `nodes` or `links` for the present state, `metrics`, or a table of a run's folder:
                `packets`, `letters`, `requests`, `job_times`, `jobs` or `samples`.
            seen_by: Name of the node whose beliefs fill `nodes` or `links`.

        Raises:
            NotFound: "no-table" if no table has this name.
            ScenarioError: If `seen_by` matches no node, or is given for another table.
            InputError: "pandas-missing" if pandas is not installed.
        """
        if name not in TABLES:
            raise not_found("no-table", "table", str(name), TABLES)
        if name in ("nodes", "links"):
            states = self._observe(self._runner.setting.names, seen_by, "table")
            return _node_frame(states) if name == "nodes" else _link_frame(states)
        if seen_by is not None:
            raise ScenarioError(f"only the tables nodes and links take `seen_by`; {name} does not")
        outcome = await self._runner.outcome()
        if name in RUN_TABLES:
            return frame_of(RUN_TABLES[name].header, RUN_TABLES[name].rows(outcome))
        metrics = RunMetrics(outcome)
        rows = ((key, value, key in metrics.lower_bounds) for key, value in metrics.values.items())
        return frame_of(("metric", "value", "is_lower_bound"), rows)

    def _select(self, *patterns: str) -> tuple[str, ...]:
        for each in patterns:
            if not isinstance(each, str):
                raise ScenarioError(f"give each node as a name or a pattern, not as {each!r}")
        return select_nodes(self._runner.setting.selectable, patterns, "")

    def _observe(self, names: Sequence[str], seen_by: str | None, call: str) -> list[NodeState]:
        mesh = self._modelled(call)
        world = mesh.world
        if mesh.mode not in WHOLE_MODES:
            message = f'mode {mesh.mode} cannot answer `{call}`: set mode = "full"'
            raise InputError("unsupported-action", message)
        if seen_by is None:
            return [_truth_of(world, name) for name in names]
        observer = self._select(seen_by)[0]
        host = world.hosts.get(observer)
        if host is not None and host.node is not None:
            beliefs = Beliefs(host, world.now)
            return [beliefs.about(name, node_id(world.seed, name)) for name in names]
        if _truth_of(world, observer).up:
            message = f'{observer} is dormant, so it has no beliefs: set node.whole = "all"'
            raise InputError("unsupported-action", message)
        return [NodeState(name) for name in names]

    def _modelled(self, call: str) -> NodeMesh:
        """Return the mesh of the `heap` driver, for a call that reads the state of its nodes."""
        if not isinstance(self._mesh, NodeMesh):
            reason = "it needs the state of modelled nodes; use the heap driver"
            raise Unsupported(f"the {self._mesh.driver} driver cannot answer `{call}`: {reason}")
        return self._mesh


def _truth_of(world: World, name: str) -> NodeState:
    """Return a node's true state. Unlike `World.host`, this leaves a dormant node dormant."""
    geometry = world.geometry
    host = world.hosts.get(name)
    if host is not None and host.node is not None:
        return true_state(world, world.medium, geometry, host)
    site = geometry.site_of(name)
    is_dormant = isinstance(world, LazyWorld) and site is not None and world.fleet.alive[site]
    state = NodeState(name, bool(is_dormant), running=0, queued=0, backlog_s=0.0, age_s=0.0)
    if not geometry.has_orbits:
        return state
    return with_sunlight(state, geometry.sunlight(site), world.now)


def _node_frame(states: Sequence[NodeState]) -> Frame:
    """Return one row for each node, in which the last field, `links`, is their number."""
    rows = ((*astuple(each)[:-1], len(each.links)) for each in states)
    return frame_of(NodeState.__struct_fields__, rows)


def _link_frame(states: Sequence[NodeState]) -> Frame:
    rows = ((each.node, *astuple(link)) for each in states for link in each.links)
    return frame_of(("node", *ObservedLink.__struct_fields__), rows)
