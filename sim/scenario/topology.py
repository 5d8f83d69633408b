"""The nodes, contact plan and cables of a scenario, the same for every driver."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from meshd.adapters.sky_files import check_memory, load_stations, read_sky_documents
from meshd.contacts import ContactPlan, LinkPolicy, build_plan, plan_from_contacts, policy_with
from meshd.contacts.link_policy import routing_of
from meshd.routing.own_rule import check_rule
from meshd.sky import Kind, Sky, parse_duration, sky_from_preset
from meshd.sky.rules import SKY_RULES
from meshd.sky.sources import LoadedSky, sky_from_documents
from protocols.errors import MeshError
from protocols.types import MINUTE, Duration
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import select_nodes
from sim.scenario.own_functions import KEYS, function_rules
from sim.scenario.schema import LinkRules, RosterKind, Scenario, Subset

PLAN_MARGIN_NS = 10 * MINUTE
"""The plan continues beyond the end of the run, so that routes near the end see later contacts."""

CABLED_MAX = 2_000
"""Members with cables. Each learns the links of all, so memory and time grow with the square."""

GOSSIPING_MAX = 5_000
"""Nodes that learn of each other by gossip, with the same growth."""

LARGE_MESH_NODES = 250
"""Larger meshes start with the roster of all, unless the scenario says otherwise: learning of each
other takes 250 nodes some ten seconds of processor time, and 1,600 nine minutes."""


@dataclass(frozen=True, slots=True)
class Topology:
    """`names` are the nodes that run. Routers take the plan's other sites for absent.

    Daemons predict from `sky` and `policy`; they are None for given contacts and for cables.
    """

    names: tuple[str, ...]
    kinds: tuple[Kind, ...]
    plan: ContactPlan | None
    sky: Sky | None = None
    policy: LinkPolicy | None = None
    cables: tuple[tuple[str, str, Duration], ...] = ()
    folder: Path = Path()
    """Where the scenario's files are."""
    warnings: tuple[str, ...] = ()

    def is_site(self, name: str) -> bool:
        """Whether the plan has a site of this name."""
        return self.plan is not None and name in self.plan.names

    @property
    def stations(self) -> tuple[str, ...]:
        """The nodes on the ground; all nodes if there are no orbits."""
        pairs = zip(self.names, self.kinds, strict=True)
        return tuple(name for name, kind in pairs if kind == "ground") or self.names


def build_topology(scenario: Scenario, folder: Path) -> Topology:
    """Predict the topology of a scenario whose files are in `folder`. Raises ScenarioError."""
    if scenario.members:
        _check_size(scenario, len(scenario.members))
        return _with_routing(_topology_of_members(scenario), scenario.link, folder)
    span = scenario.start, scenario.end + PLAN_MARGIN_NS
    loaded = _sky(scenario, folder).during(*span)
    sky = loaded.sky
    kinds = dict(zip(sky.names, sky.kinds, strict=True))
    satellites = tuple(name for name in sky.names if kinds[name] == "satellite")
    if not scenario.catalog:  # `_sky` has selected those of a catalogue
        satellites = _subset(scenario.subset, satellites)
    names = (*satellites, *(station.name for station in sky.stations))
    _check_size(scenario, len(names))
    try:
        check_memory(sky.n_sites, span[1] - span[0])
        policy = _policy(scenario.link, sky, folder)
        plan = check_rule(build_plan(sky, policy, *span))
    except ScenarioError:
        raise
    except MeshError as error:
        where = "duration" if error.code == "plan-too-large" else "link"
        raise ScenarioError(error.message, where) from None
    warnings = tuple(loaded.warnings(scenario.start)) if scenario.catalog else ()
    own = tuple(kinds[name] for name in names)
    return Topology(names, own, plan, sky, policy, folder=folder, warnings=warnings)


def roster_of(scenario: Scenario, nodes: int) -> RosterKind:
    """The roster that nodes start with. One that asks when all know each other has them learn."""
    if scenario.node.roster is not None:
        return scenario.node.roster
    is_asked = any(clause.startswith("known_") for clause in scenario.expect)
    return "all" if nodes > LARGE_MESH_NODES and not is_asked else "neighbours"


def _check_size(scenario: Scenario, nodes: int) -> None:
    cabled = len({name for cable in scenario.cables for name in cable.between})
    if cabled > CABLED_MAX:
        message = f"{cabled:,} members have cables, at most {CABLED_MAX:,} may"
        raise ScenarioError(f'{message}: use [[contacts]], and roster = "all"', "members")
    if nodes > GOSSIPING_MAX and roster_of(scenario, nodes) != "all":
        message = (
            f"{nodes:,} nodes would learn of each other by gossip, at most {GOSSIPING_MAX:,} may"
        )
        raise ScenarioError(f'{message}: set roster = "all" in [node]', "node.roster")


def _topology_of_members(scenario: Scenario) -> Topology:
    """Named nodes without orbits, joined by given contacts and cables. All count as satellites."""
    names = scenario.members
    start = scenario.start
    if len(set(names)) < len(names):
        raise ScenarioError("two members have the same name", "members")
    index = {name: site for site, name in enumerate(names)}
    rows = []
    for number, window in enumerate(scenario.contacts):
        a, b = (_member(n, index, f"contacts[{number}].between") for n in window.between)
        begin = parse_duration(window.begin)
        finish = parse_duration(window.finish)
        if not begin < finish or a == b:
            raise ScenarioError(
                "a contact joins two members and ends after it begins", f"contacts[{number}]"
            )
        rows.append((a, b, start + begin, start + finish))
    cables = []
    for number, cable in enumerate(scenario.cables):
        for name in cable.between:
            _member(name, index, f"cables[{number}].between")
        cables.append((*cable.between, parse_duration(cable.light)))
    kinds: tuple[Kind, ...] = tuple("satellite" for _ in names)
    plan = None
    if rows:
        light = parse_duration(scenario.contact_light)
        window_ns = scenario.end + PLAN_MARGIN_NS
        plan = plan_from_contacts(kinds, rows, light, (start, window_ns), names)
    return Topology(names, kinds, plan, cables=tuple(cables))


def _with_routing(topology: Topology, link: LinkRules, folder: Path) -> Topology:
    routing = routing_of(function_rules(link, folder).get("routing"))
    if routing is None:
        return topology
    if topology.plan is None:
        raise ScenarioError("a routing rule sees contacts, and no cables", "link.routing")
    try:
        return replace(topology, plan=check_rule(replace(topology.plan, routing=routing)))
    except MeshError as error:
        raise ScenarioError(error.message, "link.routing") from None


def _member(name: str, index: dict[str, int], where: str) -> int:
    if name not in index:
        raise ScenarioError(f"no member is called {name!r}", where)
    return index[name]


def _sky(scenario: Scenario, folder: Path) -> LoadedSky:
    stations = []
    for number, name in enumerate(scenario.stations):
        try:
            stations += load_stations([name], folder)
        except MeshError as error:
            raise ScenarioError(error.message, f"stations[{number}]") from None
    try:
        if scenario.constellation:
            return LoadedSky(sky_from_preset(scenario.constellation, stations))
        if (path := folder / scenario.catalog).is_dir():
            raise ScenarioError(f"{path} is a folder: pack it as one zip file", "catalog")
        rules = scenario.link.rules or SKY_RULES
        select = partial(_subset, scenario.subset)
        return sky_from_documents(read_sky_documents([path]), stations, rules, select)
    except ScenarioError:
        raise
    except MeshError as error:
        where = "constellation" if scenario.constellation else "catalog"
        raise ScenarioError(error.message, where) from None


def _subset(subset: Subset, names: tuple[str, ...]) -> tuple[str, ...]:
    matches = select_nodes(names, subset.satellites, "subset.satellites")
    return matches[:: subset.every][: subset.count_max]


def _policy(link: LinkRules, sky: Sky, folder: Path) -> LinkPolicy:
    """The sky's own policy, with the values that the scenario sets."""
    others = (*KEYS, "loss", "lost_frames")
    rules = {
        name: getattr(link, name) for name in LinkRules.__struct_fields__ if name not in others
    }
    return policy_with(sky, rules | function_rules(link, folder))
