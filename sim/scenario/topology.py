"""Construction of a scenario's nodes, contact plan and cables, which all drivers share."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from pathlib import Path

import msgspec

from meshd.base.intake.functions import UserFunction
from meshd.base.mesh_tables import Subset
from meshd.host.adapters.sky_files import (
    check_memory,
    hypatia_files,
    load_sky,
    load_stations,
    read_sky_documents,
)
from meshd.network.forwarding.neighbours import HANDSHAKE_NS
from meshd.orbits.contacts import (
    ContactPlan,
    LinkPolicy,
    build_plan,
    plan_from_contacts,
    policy_with,
)
from meshd.orbits.contacts.booking_check import with_bookings
from meshd.orbits.contacts.link_policy import routing_of
from meshd.orbits.contacts.plan_builder import unusable_laser_warnings
from meshd.orbits.contacts.planned_links import PlannedLinks, links_in_plan, links_in_sky
from meshd.orbits.contacts.starvation import starvation_warnings
from meshd.orbits.sky import Kind, Sky, parse_duration, sky_from_preset
from meshd.orbits.sky.presets import stacking_warnings
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sources import LoadedSky, sky_from_documents
from meshd.queries.interchange.imported import joined_spans
from meshd.routing.lattice_spec import LatticeSpec
from meshd.routing.own_rule import check_rule
from protocols.errors import MeshError
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant
from sim.engine.sky_plans import HORIZON_NS, SkyPlans
from sim.scenario.actions import PublishSky, ServeModel, Submit
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.input_files import read_booking_files, read_documents
from sim.scenario.lattice_plan import has_lattice, is_lazy, plan_of_lattice
from sim.scenario.node_selection import select_nodes
from sim.scenario.own_functions import KEYS, function_rules, placement_of
from sim.scenario.schema import LinkRules, RosterKind, Scenario, rates_of
from sim.scenario.script_actions import may_do
from sim.scenario.true_sky import TimedRequest, TrueSky
from sim.scenario.truth import clock_errors, true_plan, with_ground_contacts_of

PLAN_MARGIN_NS = 10 * MINUTE
"""Time by which the contact plan outlasts the run, so that late routes see future contacts."""

OVERTIME_MAX_NS = PLAN_MARGIN_NS - MINUTE
"""Maximum of `liveness.overtime`, with which a run and its last check stay within the plan."""

PASSES_MARGIN_NS = 4 * HOUR
"""The same margin for a fleet with gaps, whose next contact may be hours away.

A daemon's plan is as long. Such a fleet has no lasers, or is too small to cover its stations.
"""

SPARSE_SATELLITES_MAX = 48
"""Number of satellites up to which a fleet with lasers is assumed to have gaps."""

EXTENDED_SATELLITES_MAX = 240
"""Number of satellites up to which a plan with gaps reaches the deadlines of the scenario's jobs.

A daemon extends its plan in the same way, for up to `HORIZON_NS`.
"""

CABLED_MAX = 2_000
"""Maximum number of members that have cables.

Each such node learns the links of all others, so memory and time grow quadratically.
"""

GOSSIPING_MAX = 5_000
"""Maximum number of nodes that discover each other by gossip, whose cost is quadratic."""

LARGE_MESH_NODES = 250
"""Number of `members` above which they know each other from the start, unless `roster` is set.

Discovery by gossip costs about ten seconds of CPU time for 250 nodes, and nine minutes for 1,600.
"""


@dataclass(frozen=True, slots=True)
class Topology:
    """The nodes of a scenario and the links that are possible between them."""

    names: tuple[str, ...]
    """Names of the nodes that run. Routers treat the plan's other sites as absent.

    A lazy topology lists only its stations, although all its satellites run too.
    """
    kinds: tuple[Kind, ...]
    plan: ContactPlan | None
    """The contact plan that the nodes are given. Links follow it too, unless there is a `truth`."""
    sky: Sky | None = None
    """The constellation from which daemons predict contacts; None for a mesh without orbits."""
    policy: LinkPolicy | None = None
    """The link policy with which daemons predict contacts; None for a mesh without orbits."""
    cables: tuple[tuple[str, str, Duration], ...] = ()
    """The permanent links, each as its two node names and its one-way delay in nanoseconds."""
    folder: Path = Path()
    """The folder that contains the scenario's files."""
    warnings: tuple[str, ...] = ()
    lattice: LatticeSpec | None = None
    """The lattice by which the nodes route, if any. `plan` then only drives the simulated links."""
    placement: UserFunction | None = None
    """The user's placement rule, or None for the built-in one."""
    later: ContactPlan | None = None
    """The contacts according to `truth.catalog`, before the other errors of `[truth]`."""
    truth: ContactPlan | None = None
    """The contacts that really happen. Only `with_truth` sets it, since it depends on the seed."""
    predicted: ContactPlan | None = None
    """The prediction from which `truth` differs. It is `plan`, unless the nodes know the truth."""
    clock_errors_ns: Mapping[str, Duration] = field(default_factory=dict)
    """The time by which each node's clock is ahead of the true time, by node name."""
    cable_rates_bps: Mapping[tuple[str, str], tuple[float, float]] = field(default_factory=dict)
    """The data rates of each cable from its first node and back, by the names of its two nodes."""
    true_sky: TrueSky | None = None
    """The versions of the sky, if the scenario may publish any. `names`, `plan` and `sky` then
    cover all sites that ever exist, and each node plans from the versions that it holds.
    """

    def sky_at(self, at: Instant) -> Sky | None:
        """Return the constellation that is in effect at an instant, or None without orbits."""
        return self.true_sky.at(at) if self.true_sky else self.sky

    @property
    def is_lazy(self) -> bool:
        """Whether this is a lattice without a plan, whose nodes are created when reached."""
        return self.lattice is not None and self.plan is None

    @property
    def selectable(self) -> Sequence[str] | Sky:
        """The nodes that a scenario may name, as `select_nodes` takes them."""
        return self.sky if self.is_lazy and self.sky else self.names

    @property
    def planned_links(self) -> PlannedLinks:
        """The links that size each node's transfer budget. Cables are not planned."""
        if self.sky and self.policy:
            return links_in_sky(self.sky, self.policy)
        return links_in_plan(self.plan) if self.plan else lambda name: ()

    @property
    def cabled(self) -> list[tuple[str, str]]:
        """The names of the nodes at the ends of each cable."""
        return [(a, b) for a, b, _ in self.cables]

    def is_site(self, name: str) -> bool:
        """Return whether the contact plan has a satellite or station with this name."""
        return self.plan is not None and name in self.plan.names

    def may_link(self, a: str, b: str, end: Instant) -> bool:
        """Return False if it is known that no cable or contact joins two nodes before `end`."""
        plan = self.plan
        if self.is_lazy or any({a, b} == {one, other} for one, other, _ in self.cables):
            return True
        if plan is None:
            return False
        peer = plan.index_of(b)
        return plan.end < end or any(c.peer == peer for c in plan.contacts_of(plan.index_of(a)))

    def links_during(
        self, begin: Instant, end: Instant, *, lasers_only: bool = False
    ) -> list[tuple[str, str]]:
        """Return the sorted pairs of nodes that have a cable, or a predicted contact in a period.

        Args:
            lasers_only: Leave out the links of ground stations.
        """
        pairs = self.cabled
        if (plan := self.predicted or self.plan) is not None:
            rows = (plan.begin < end) & (plan.finish > begin)
            sites = set(zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True))
            pairs += [(plan.names[a], plan.names[b]) for a, b in sites]
        kinds = zip(self.names, self.kinds, strict=True)
        ends = {name for name, kind in kinds if kind == "satellite" or not lasers_only}
        return sorted({(min(pair), max(pair)) for pair in pairs if ends.issuperset(pair)})

    @property
    def stations(self) -> tuple[str, ...]:
        """Names of the ground stations, or of all nodes if the mesh has no ground station."""
        pairs = zip(self.names, self.kinds, strict=True)
        return tuple(name for name, kind in pairs if kind == "ground") or self.names


def build_topology(scenario: Scenario, folder: Path) -> Topology:
    """Compute the nodes and the contact plan of a scenario whose files are in `folder`.

    Raises:
        ScenarioError: If the stations, orbits or link policy are invalid, or the mesh is too large.
    """
    placement = placement_of(scenario, folder)
    if scenario.truth and has_lattice(scenario):
        message = "[truth] changes a contact plan, and the nodes of a lattice have none"
        raise ScenarioError(f"{message}: choose another isl in [link]", "truth")
    topology = replace(_topology(scenario, folder), placement=placement, folder=folder)
    if may_do(scenario, folder, PublishSky):
        return _with_true_sky(topology, scenario)
    return _with_true_catalog(topology, scenario) if scenario.true_catalog else topology


def _with_true_sky(topology: Topology, scenario: Scenario) -> Topology:
    """Apply the versions of the timeline, after checking that the scenario can have any."""
    requests = [
        TimedRequest(scenario.start + parse_duration(action.at), action, f"timeline[{index}]")
        for index, action in enumerate(scenario.timeline)
        if isinstance(action, PublishSky)
    ]
    obstacles = {
        "members have no sky: use `catalog` or `constellation`": scenario.members,
        "a lattice has no versions: choose another isl in [link]": topology.lattice,
        "each version is the truth from its time: remove truth.catalog": scenario.true_catalog,
        "nodes plan from their versions: remove truth.known": scenario.truth
        and scenario.truth.known,
        "simulated models are placed under one sky: remove `serve-model`": may_do(
            scenario, topology.folder, ServeModel
        ),
    }
    if obstacle := next((text for text, applies in obstacles.items() if applies), ""):
        where = requests[0].where if requests else "script"
        raise ScenarioError(f"cannot publish-sky, because {obstacle}", where)
    assert topology.sky and topology.policy and topology.plan
    plans = SkyPlans(topology.policy, topology.plan, topology.names)
    true_sky = TrueSky(scenario, topology.folder, topology.sky, plans)
    return with_versions(replace(topology, true_sky=true_sky), requests)


def with_versions(topology: Topology, requests: Sequence[TimedRequest]) -> Topology:
    """Return the topology with more versions of the sky, and without the errors of `[truth]`.

    Raises:
        ScenarioError: If `meshd elements` would refuse a request.
    """
    assert topology.true_sky is not None
    if not requests:
        return topology
    true_sky = replace(topology.true_sky, nodes=topology.names).with_requests(requests)
    kinds = dict(zip(topology.names, topology.kinds, strict=True)) | true_sky.new_sites
    with at_key(requests[0].where):
        plan = true_sky.plan
    warnings = (
        f"{each.request.where or 'publish-sky'}: {line}"
        for each in true_sky.published
        for line in each.warnings
    )
    return replace(
        topology,
        names=tuple(kinds),
        kinds=tuple(kinds.values()),
        plan=plan,
        sky=true_sky.union,
        warnings=tuple(dict.fromkeys((*topology.warnings, *warnings))),
        truth=None,
        predicted=None,
        true_sky=true_sky,
    )


def with_truth(topology: Topology, scenario: Scenario, seed: int) -> Topology:
    """Return the topology with the true contacts and clocks of one seed, if there is a `[truth]`.

    A second call changes nothing.
    """
    if not scenario.truth:
        return topology
    topology = replace(topology, clock_errors_ns=clock_errors(topology.names, scenario.truth, seed))
    if scenario.truth.is_only_of_clocks or topology.plan is None or topology.truth is not None:
        return topology
    until = inf
    if scenario.liveness is not None and not scenario.truth.known:  # The errors are faults.
        until = scenario.start + parse_duration(scenario.liveness.at)
    truth = true_plan(topology.later or topology.plan, scenario.truth, seed, until)
    given = truth if scenario.truth.known else topology.plan
    return replace(topology, plan=given, truth=truth, predicted=topology.plan)


def _with_true_catalog(topology: Topology, scenario: Scenario) -> Topology:
    """Compute the stations' passes from `truth.catalog`, without an age margin.

    Lasers keep their predicted contacts. A link policy would choose other pairs from other
    elements, but terminals point where the nodes' plan says. That also holds for antennas.
    """
    plan = topology.plan
    sky = topology.sky
    assert plan is not None and sky is not None and topology.policy is not None
    where = "truth.catalog"
    if topology.policy.ground != "all":
        message = "other elements would also assign the stations' antennas to other satellites"
        raise ScenarioError(f'{message}: set ground = "all" in [link]', where)
    if (path := topology.folder / scenario.true_catalog).is_dir():
        raise ScenarioError(f"{path} is a folder: pack it as one zip file", where)
    wanted = tuple(sky.names[: sky.n_satellites])

    def select(names: tuple[str, ...]) -> tuple[str, ...]:
        if missing := sorted(set(wanted).difference(names)):
            message = f"it lacks {len(missing)} of the {len(wanted)} satellites, such as"
            raise ScenarioError(f"{message} {missing[0]}: leave them out with [subset]", where)
        return wanted

    with at_key(where):
        rules = scenario.link.rules or SKY_RULES
        loaded = sky_from_documents(read_sky_documents([path]), sky.stations, rules, select)
        policy = replace(topology.policy, age_margin=False)
        later = loaded.sky.with_links(sky.booked, ())
        passes = build_plan(later, policy, plan.start, plan.end, lasers=False)
    warnings = loaded.during(plan.start, plan.end).warnings(scenario.start, scenario.end)
    if policy.isl != "none":
        warnings.append("it moves only the passes over stations; lasers keep their contacts")
    return replace(
        topology,
        later=with_ground_contacts_of(plan, passes),
        warnings=(*topology.warnings, *(f"{where}: {line}" for line in warnings)),
    )


def _topology(scenario: Scenario, folder: Path) -> Topology:
    if scenario.node.whole == "reached" and not has_lattice(scenario):
        message = 'whole = "reached" needs the link policy lattice: set isl = "lattice" in [link]'
        raise ScenarioError(message, "node.whole")
    if scenario.bookings and scenario.members:
        raise ScenarioError("bookings need orbits: list the passes in [[contacts]]", "bookings")
    if scenario.members:
        _check_size(scenario, len(scenario.members))
        return _with_routing(_topology_of_members(scenario), scenario.link, folder)
    loaded, policy = sky_and_policy(scenario, folder)
    sky = loaded.sky
    span = _span(scenario, sky)
    lattice = LatticeSpec.of(sky, policy)
    stacked = tuple(stacking_warnings(sky.shells, scenario.start))
    if lattice is not None and is_lazy(scenario, lattice.lattice):
        stations = tuple(station.name for station in sky.stations)
        grounded = tuple(sky.kinds[sky.n_satellites :])
        return Topology(
            stations, grounded, None, sky, policy, folder=folder, warnings=stacked, lattice=lattice
        )
    kinds = dict(zip(sky.names, sky.kinds, strict=True))
    satellites = tuple(name for name in sky.names if kinds[name] == "satellite")
    if not scenario.catalog or sky.wiring:  # `_sky` applies the subset to other catalogues
        satellites = _subset(scenario.subset, satellites)
    names = (*satellites, *(station.name for station in sky.stations))
    _check_size(scenario, len(names))
    try:
        check_memory(sky.n_sites, span[1] - span[0])
        if lattice is None:
            plan = check_rule(build_plan(sky, policy, *span), names)
        else:
            plan = plan_of_lattice(lattice.lattice, *span)
    except ScenarioError:
        raise
    except MeshError as error:
        where = "duration" if error.code == "plan-too-large" else "link"
        raise ScenarioError(error.message, where) from None
    has_files = scenario.catalog or scenario.bookings
    warnings = tuple(loaded.warnings(scenario.start, scenario.end)) if has_files else stacked
    warnings += tuple(starvation_warnings(plan, policy, 'ground = "fair" in [link]'))
    warnings += tuple(unusable_laser_warnings(plan))
    own = tuple(kinds[name] for name in names)
    return Topology(
        names, own, plan, sky, policy, folder=folder, warnings=warnings, lattice=lattice
    )


def _span(scenario: Scenario, sky: Sky) -> tuple[Instant, Instant]:
    """Return the window of the contact plan of a scenario with orbits.

    Nodes must see the passes that daemons would see, or their decisions would depend on `duration`.
    """
    is_sparse = sky.n_satellites <= SPARSE_SATELLITES_MAX and not has_lattice(scenario)
    if scenario.link.isl != "none" and not (is_sparse and sky.stations):
        return scenario.start, scenario.end + PLAN_MARGIN_NS
    end = scenario.end + PASSES_MARGIN_NS
    if sky.n_satellites <= EXTENDED_SATELLITES_MAX:
        for job in (*scenario.jobs, *scenario.timeline):
            if isinstance(job, Submit):
                is_flow = job.count or job.table
                last = scenario.end if is_flow else scenario.start + parse_duration(job.at)
                end = max(end, last + min(round(job.deadline_s * SECOND), HORIZON_NS))
    return scenario.start, end


def sky_and_policy(scenario: Scenario, folder: Path) -> tuple[LoadedSky, LinkPolicy]:
    """Load the constellation of a scenario without `members`, and its link policy."""
    loaded = _sky(scenario, folder)
    loaded = loaded.during(*_span(scenario, loaded.sky))
    policy = _checked_policy(scenario.link, loaded.sky, folder)
    if not scenario.bookings:
        return loaded, policy
    with at_key("bookings"):
        book = read_booking_files(scenario, folder, scenario.bookings)
        sky, warnings = with_bookings(loaded.sky, policy, book)
    return replace(loaded, sky=sky, cautions=(*loaded.cautions, *warnings)), policy


def roster_of(scenario: Scenario, nodes: int) -> RosterKind:
    """Return which other nodes each node knows at the start, in a mesh of `nodes` nodes.

    An explicit `node.roster` takes precedence. Otherwise constellations of any size and large
    meshes of members get `all`, because discovery by gossip has a quadratic cost. A scenario that
    expects a `known_*` metric measures that discovery, and so keeps it.
    """
    if scenario.node.roster is not None:
        return scenario.node.roster
    if scenario.link.isl == "lattice":
        return "neighbours"
    is_asked = any(clause.startswith("known_") for clause in scenario.expect)
    is_launched_together = not scenario.members or nodes > LARGE_MESH_NODES
    return "all" if is_launched_together and not is_asked else "neighbours"


def _check_size(scenario: Scenario, nodes: int) -> None:
    cabled = len({name for cable in scenario.cables for name in cable.between})
    if cabled > CABLED_MAX:
        message = f"{cabled:,} members have cables, but the limit is {CABLED_MAX:,}"
        raise ScenarioError(f'{message}: use [[contacts]], and roster = "all"', "members")
    if nodes > GOSSIPING_MAX and roster_of(scenario, nodes) != "all":
        message = (
            f"{nodes:,} nodes would learn of each other by gossip; the limit is {GOSSIPING_MAX:,}"
        )
        raise ScenarioError(f'{message}: set roster = "all" in [node]', "node.roster")


def _topology_of_members(scenario: Scenario) -> Topology:
    """Build the topology of named nodes without orbits, from their explicit contacts and cables.

    All members count as satellites, so all of them relay packets. Contacts of one pair that overlap
    or touch become one, because a link closes at the end of its contact unless the rate changes.
    """
    names = scenario.members
    start = scenario.start
    if len(set(names)) < len(names):
        raise ScenarioError("two members have the same name", "members")
    index = {name: site for site, name in enumerate(names)}
    spans: dict[tuple[int, int], list[tuple[Instant, Instant, tuple[float, float]]]] = {}
    for number, window in enumerate(scenario.contacts):
        a, b = (_member(n, index, f"contacts[{number}].between") for n in window.between)
        begin = parse_duration(window.begin)
        finish = parse_duration(window.finish)
        if not begin < finish or a == b:
            message = "a contact must join two different members, and end after it begins"
            raise ScenarioError(message, f"contacts[{number}]")
        there_bps, back_bps = rates_of(window)
        rates = (there_bps, back_bps) if a < b else (back_bps, there_bps)
        spans.setdefault((min(a, b), max(a, b)), []).append((start + begin, start + finish, rates))
    cables = []
    for number, cable in enumerate(scenario.cables):
        for name in cable.between:
            _member(name, index, f"cables[{number}].between")
        cables.append((*cable.between, parse_duration(cable.light)))
    kinds: tuple[Kind, ...] = tuple("satellite" for _ in names)
    plan = None
    if spans:
        light = parse_duration(scenario.contact_light)
        window_ns = scenario.end + PLAN_MARGIN_NS
        links = [(pair, span) for pair, own in spans.items() for span in joined_spans(own)]
        rows = [(a, b, begin, finish) for (a, b), (begin, finish, _) in links]
        rates_bps = [span[2] for _, span in links]
        plan = plan_from_contacts(kinds, rows, light, (start, window_ns), names, rates_bps)
    _check_rates(scenario)
    cable_rates = {cable.between: rates_of(cable) for cable in scenario.cables}
    topology = Topology(names, kinds, plan, cables=tuple(cables), cable_rates_bps=cable_rates)
    return replace(topology, warnings=_long_cable_warnings(scenario))


def _long_cable_warnings(scenario: Scenario) -> tuple[str, ...]:
    """Name each cable on which a handshake times out. The emulator's programs need none."""
    return tuple(
        f"cables[{number}]: {' and '.join(cable.between)} cannot link with a light time of "
        f"{cable.light}, because a handshake must make its round trip within "
        f"{HANDSHAKE_NS // SECOND} s; shorten it, or use `contacts` with `contact_light`"
        for number, cable in enumerate(scenario.cables)
        if 2 * parse_duration(cable.light) >= HANDSHAKE_NS and not scenario.programs
    )


def _check_rates(scenario: Scenario) -> None:
    """Check that no two cables, and no two contacts, give a link different rates at one time."""
    spans: dict[str, Sequence[tuple[float, float]]] = {
        "cables": [(0, inf)] * len(scenario.cables),
        "contacts": [
            (parse_duration(c.begin), parse_duration(c.finish)) for c in scenario.contacts
        ],
    }
    for key, times in spans.items():
        latest: dict[frozenset[str], tuple[float, int, dict[str, float]]] = {}
        for (begin, finish), number in sorted(zip(times, range(len(times)), strict=True)):
            link = getattr(scenario, key)[number]
            rates = dict(zip(link.between, rates_of(link), strict=True))
            until, other, its_rates = latest.get(frozenset(rates), (0, number, rates))
            if begin < until and its_rates != rates:
                message = f"{key}[{other}] joins the same members at the same time at other rates"
                raise ScenarioError(f"{message}: keep one of the two", f"{key}[{number}]")
            if finish > until:
                latest[frozenset(rates)] = finish, number, rates


def _with_routing(topology: Topology, link: LinkRules, folder: Path) -> Topology:
    routing = routing_of(function_rules(link, folder).get("routing"))
    if routing is None:
        return topology
    if topology.plan is None:
        raise ScenarioError("a routing rule needs contacts: it does not see cables", "link.routing")
    with at_key("link.routing"):
        return replace(topology, plan=check_rule(replace(topology.plan, routing=routing)))


def _member(name: str, index: dict[str, int], where: str) -> int:
    if name not in index:
        raise ScenarioError(f"no member is called {name!r}", where)
    return index[name]


def _sky(scenario: Scenario, folder: Path) -> LoadedSky:
    stations = []
    for number, name in enumerate(scenario.stations):
        with at_key(f"stations[{number}]"):
            stations += load_stations([name], folder)
    with at_key("constellation" if scenario.constellation else "catalog"):
        if scenario.constellation:
            return LoadedSky(sky_from_preset(scenario.constellation, stations))
        is_inline = scenario.catalog in dict(scenario.inline_files or ())
        if not is_inline and hypatia_files(folder / scenario.catalog):
            return load_sky([str(folder / scenario.catalog)], stations)
        rules = scenario.link.rules or SKY_RULES
        select = partial(_subset, scenario.subset)
        documents = read_documents(scenario, folder, [scenario.catalog])
        return sky_from_documents(documents, stations, rules, select)


def _subset(subset: Subset, names: tuple[str, ...]) -> tuple[str, ...]:
    matches = select_nodes(names, subset.satellites, "subset.satellites")
    return subset.thin_out(matches)


def _checked_policy(link: LinkRules, sky: Sky, folder: Path) -> LinkPolicy:
    """Return the constellation's default link policy with the scenario's overrides applied."""
    others = (*KEYS, "loss", "lost_frames", "access", "dishes")
    rules = {
        name: getattr(link, name) for name in LinkRules.__struct_fields__ if name not in others
    }
    rules = {name: value for name, value in rules.items() if value is not msgspec.UNSET}
    with at_key("link"):
        return policy_with(sky, rules | function_rules(link, folder))


def torus_cables(rows: int, columns: int, light: str) -> list[dict[str, object]]:
    """Return the cables that link each node `nROW-COLUMN` to the next in its row and column."""
    return [
        {"between": [f"n{row}-{column}", other], "light": light}
        for row in range(rows)
        for column in range(columns)
        for other in (f"n{row}-{(column + 1) % columns}", f"n{(row + 1) % rows}-{column}")
    ]
