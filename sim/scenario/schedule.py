"""Expansion of a scenario's workload and timeline into a list of timed actions on named nodes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import cast

import msgspec
import numpy as np
from msgspec import UNSET

from meshd.base.mesh_tables import NodePair
from meshd.orbits.sky import Sky, parse_duration
from protocols.types import SECOND, Cid, Instant, NodeId
from sim.engine.random_streams import random_stream
from sim.scenario.actions import (
    FIXED_NODES_MAX,
    Action,
    Announce,
    Cut,
    Disturb,
    Kill,
    NodeSelector,
    Outage,
    Ping,
    Post,
    Reboot,
    Recover,
    RegionalAction,
    Restart,
    Revoke,
    Send,
    Serve,
    Settled,
    StopModel,
    Submit,
    TableAction,
    TemporaryAction,
)
from sim.scenario.cells import reading
from sim.scenario.draws import DRAWN_PLANE, drawn_pairs, drawn_plane
from sim.scenario.errors import ScenarioError, at_key, under_key
from sim.scenario.hardware import computers_of
from sim.scenario.input_files import table_text
from sim.scenario.job_tables import read_jobs, with_load
from sim.scenario.laser_failures import laser_cuts
from sim.scenario.lattice_plan import ALL_WHOLE
from sim.scenario.node_selection import affected_nodes, as_names, link_ends, select_nodes
from sim.scenario.regions import radius_of, satellites_over, with_region
from sim.scenario.schema import LetterFlow, PacketFlow, Scenario
from sim.scenario.topology import Topology
from sim.scenario.workload import stored_job

HOLDER = "holder"
"""A special value of `nodes` in a `kill`: the node with the most unfinished shards at that time."""


@dataclass(frozen=True, slots=True)
class ScheduledAction:
    """An action, with the absolute time at which the runner performs it."""

    at: Instant
    action: Action
    ends: Action | None = None
    """The fault whose duration is over, if the action is to end only that very object."""
    is_random: bool = False
    """Whether the seed has chosen this fault, which then gets no warning if it does nothing."""


def schedule_of(
    scenario: Scenario,
    topology: Topology,
    seed: int,
    warn: Callable[[str], None] = lambda message: None,
) -> tuple[ScheduledAction, ...]:
    """Return all actions of a scenario sorted by time, with simultaneous ones in scenario order.

    Flows of packets, letters and jobs become single actions, and patterns are resolved. The end
    of a fault with `for`, and the recovery and check of `liveness`, become separate actions.
    `warn` is told of each action that is left out because it selects no node.

    Raises:
        ScenarioError: If a name or pattern matches no node.
    """
    steps: list[ScheduledAction] = []
    for index, job in enumerate(scenario.jobs):
        entry = ScheduledAction(scenario.start + parse_duration(job.at), job)
        steps += steps_of(entry, scenario, topology, seed, f"jobs[{index}]", warn)
    for index, flow in enumerate(scenario.packets):
        rng = random_stream(seed, "workload", "packets", index)
        pairs = _resolve_pairs(flow.pairs, f"packets[{index}].pairs", topology)
        if flow.drawn_pairs:
            where = f"packets[{index}].drawn_pairs"
            pairs = drawn_pairs(rng, topology.stations, flow.drawn_pairs, where)
        for number, at in enumerate(_instants(flow, scenario, seed, f"packets[{index}]", warn)):
            ends = _pair(flow, pairs, number, rng) if pairs else rng.sample(topology.stations, 2)
            steps.append(ScheduledAction(at, _packet(flow, *ends)))
    for index, letters in enumerate(scenario.letters):
        rng = random_stream(seed, "workload", "letters", index)
        pairs = _resolve_pairs(letters.pairs, f"letters[{index}].pairs", topology)
        for number, at in enumerate(_instants(letters, scenario, seed, f"letters[{index}]", warn)):
            steps.append(ScheduledAction(at, _letter(letters, *_pair(letters, pairs, number, rng))))
    for index, action in enumerate(scenario.timeline):
        at = scenario.start + parse_duration(action.at)
        entry = ScheduledAction(at, action)
        steps += steps_of(entry, scenario, topology, seed, f"timeline[{index}]", warn)
    for at, cut in laser_cuts(scenario, topology, seed):
        steps += [ScheduledAction(at, cut, is_random=True), *ends_of(cut, at)]
    if scenario.liveness is not None:
        at = scenario.start + parse_duration(scenario.liveness.at)
        steps.append(ScheduledAction(at, Recover()))
        steps.append(ScheduledAction(at + parse_duration(scenario.liveness.within), Settled()))
    return tuple(sorted(steps, key=lambda step: step.at))


def steps_of(
    entry: ScheduledAction,
    scenario: Scenario,
    topology: Topology,
    seed: int,
    where: str,
    warn: Callable[[str], None],
    rng: Random | None = None,
) -> list[ScheduledAction]:
    """Expand an entry of the timeline, or a script's action, into steps on named nodes.

    The action, its `warning` and its end apply to the nodes that are selected for its own time.

    Args:
        where: The key path of the entry, or "" for a script's action.
        warn: Is told if a fault of links has no effect, or if the action selects no node.
        rng: Draws the arrivals of jobs. By default it depends on the seed and on `where`.

    Raises:
        ScenarioError: If a name, a pattern, a region or the `warning` is invalid.
    """
    at = entry.at
    rng = rng or random_stream(seed, "arrivals", where)
    if isinstance(entry.action, TableAction) and entry.action.table:
        return _table_jobs(entry.action, at, scenario, topology, rng, where, warn)
    action = _resolve_drawn(entry.action, topology, seed, where)
    if isinstance(action, Submit | Serve):
        action = _placed(action, scenario, topology.folder, where, warn)
    if isinstance(action, Submit):
        action = _with_workflow(action, scenario, topology, where) if action.workflow else action
        return _jobs(action, at, scenario, rng, where, warn)
    what = f"`{action.__struct_config__.tag}`" + (f" of {where}" if where else "")
    key = "nodes" if hasattr(action, "nodes") else "on"
    if isinstance(action, RegionalAction) and action.over:
        with at_key(f"{where}.over"):
            inside = satellites_over(scenario, topology, action.over, radius_of(action), at, warn)
        if named := getattr(action, key):
            inside = tuple(filter(frozenset(inside).__contains__, named))
        if not inside:
            time = f"{(at - scenario.start) / SECOND:g} s"
            which = "none of its nodes" if named else "no satellite of the mesh"
            warn(f"{what} does nothing at {time}, because {which} is over {action.over}")
            return []
        action = msgspec.structs.replace(action, **{key: inside}, over=UNSET, radius_km=UNSET)
    elif getattr(action, "nodes", None) == ():
        warn(f"{what} does nothing, because its list of nodes is empty")
        return []
    if isinstance(action, Cut | Disturb) and (lack := _lack_of_effect(action, scenario, topology)):
        warn(f"{what} {lack}")
    return _with_warning_and_end(action, at, scenario, where)


def _lack_of_effect(action: Cut | Disturb, scenario: Scenario, topology: Topology) -> str:
    """Say why a fault of links cannot do what it asks for, or return "" if it may."""
    ends = link_ends(action)
    if ends and not topology.may_link(ends[0], ends[1], scenario.end):
        return f"finds no cable or contact between {' and '.join(ends)}"
    if isinstance(action, Disturb) and action.rate_bps:
        fastest_bps = _fastest_link_bps(action, scenario, topology)
        if 0 < fastest_bps <= action.rate_bps:
            reason = f"it only lowers a rate, and the fastest link has {fastest_bps:,.0f} b/s"
            return f"limits nothing with its rate_bps, because {reason}"
    return ""


def _fastest_link_bps(action: Disturb, scenario: Scenario, topology: Topology) -> float:
    """Return the highest data rate among a fault's links, or 0 if it is not known in advance."""
    if topology.is_lazy or scenario.link.access or scenario.traces:
        return 0.0
    names = affected_nodes(action)
    ends_min = 2 if action.between else 1
    rates_bps = [
        max(both_ways)
        for (a, b), both_ways in topology.cable_rates_bps.items()
        if (a in names) + (b in names) >= ends_min
    ]
    if (plan := topology.plan) is not None:
        sites = [plan.index_of(name) for name in names]
        rows = np.isin([plan.a, plan.b], sites).sum(axis=0) >= ends_min
        rates_bps.append(float(np.maximum(plan.rate_bps, plan.back_bps)[rows].max(initial=0)))
    return max(rates_bps, default=0.0)


def _with_warning_and_end(
    action: Action, at: Instant, scenario: Scenario, where: str
) -> list[ScheduledAction]:
    """Return an action on named nodes with its announcement and its end, if it has them.

    The end of a `kill` of the `holder` is left to the runner, which learns whom to restart.
    """
    steps = []
    if isinstance(action, Outage) and action.warning:
        steps.append(_announcement(action, at, scenario, f"{where}.warning"))
        action = msgspec.structs.replace(action, warning="")
    steps.append(ScheduledAction(at, action))
    is_of_holder = isinstance(action, Kill) and action.nodes == HOLDER
    return steps if is_of_holder else steps + ends_of(action, at)


def ends_of(action: Action, at: Instant) -> list[ScheduledAction]:
    """Return the steps that end a fault which begins at `at`: after `for`, and after `down`."""
    steps = []
    if isinstance(action, Reboot):
        boot = Restart(nodes=action.nodes)
        steps.append(ScheduledAction(at + parse_duration(action.down), boot, action))
    if isinstance(action, TemporaryAction) and action.lasting:
        steps.append(ScheduledAction(at + parse_duration(action.lasting), action.undo(), action))
    return steps


def _announcement(outage: Outage, at: Instant, scenario: Scenario, where: str) -> ScheduledAction:
    """Return the announcement that the `warning` of an outage at time `at` asks for."""
    warning_ns = parse_duration(outage.warning)
    if not outage.lasting:
        raise ScenarioError('an announced outage needs a length, such as for = "10m"', where)
    if at - warning_ns < scenario.start:
        message = f"the warning would come before the start: set at to {outage.warning} or later"
        raise ScenarioError(message, where)
    action = Announce(nodes=outage.nodes, warning=outage.warning, lasting=outage.lasting)
    return ScheduledAction(at - warning_ns, action)


def resolve_nodes(action: Action, known: Sequence[str] | Sky, where: str = "") -> Action:
    """Return the action with its node names and patterns replaced by exact names from `known`.

    Raises:
        ScenarioError: If a name or pattern matches no node. `where` is the scenario key to report.
    """
    changes: dict[str, object] = {}
    for field, key in (("source", "from"), ("destination", "to"), ("sink", "to")):
        name = getattr(action, field, None)
        if isinstance(name, str) and (name or not isinstance(action, StopModel | Revoke)):
            changes[field] = select_nodes(known, name, f"{where}.{key}")[0]
    if ends := link_ends(action):
        changes["between"] = tuple(
            select_nodes(known, name, f"{where}.between")[0] for name in ends
        )
    for key in ("on", "canary"):
        if selector := getattr(action, key, ()):
            matches = (select_nodes(known, each, f"{where}.{key}") for each in as_names(selector))
            changes[key] = tuple(dict.fromkeys(name for names in matches for name in names))
    nodes: NodeSelector = getattr(action, "nodes", "")
    if nodes and not (nodes == HOLDER and isinstance(action, Kill | Restart) and not action.over):
        changes["nodes"] = select_nodes(known, nodes, f"{where}.nodes")
    return msgspec.structs.replace(action, **changes)


def _resolve_drawn(action: Action, topology: Topology, seed: int, where: str) -> Action:
    if getattr(action, "nodes", None) == DRAWN_PLANE:
        action = msgspec.structs.replace(
            action, nodes=drawn_plane(topology, seed, f"{where}.nodes")
        )
    return resolve_nodes(action, topology.selectable, where)


def unsent_warnings(scenario: Scenario) -> Iterator[str]:
    """Yield a warning for each periodic flow that cannot send all its items before the end.

    That of a Poisson flow depends on the seed, so `schedule_of` gives it.
    """
    for key in ("packets", "letters"):
        for index, flow in enumerate(getattr(scenario, key)):
            if flow.arrivals != "poisson":
                first = scenario.start + parse_duration(flow.at)
                sent = len(_arrival_times(flow, first, scenario.end, Random(0)))
                if sent < flow.count:
                    yield _unsent(f"{key}[{index}]", sent, flow.count, scenario)


def _unsent(where: str, sent: int, count: int, scenario: Scenario) -> str:
    return (
        f"{where}: only {sent:,} of {count:,} are sent before the end, "
        f"{scenario.duration}; raise rate_hz or duration"
    )


def _instants(
    flow: PacketFlow | LetterFlow,
    scenario: Scenario,
    seed: int,
    where: str,
    warn: Callable[[str], None],
) -> list[Instant]:
    """Return the send time of each packet or letter of a flow, up to the scenario's end."""
    first = scenario.start + parse_duration(flow.at)
    times = _arrival_times(flow, first, scenario.end, random_stream(seed, "arrivals", where))
    if flow.arrivals == "poisson" and len(times) < flow.count:
        warn(_unsent(where, len(times), flow.count, scenario))
    return times


def _arrival_times(
    flow: PacketFlow | LetterFlow | Submit, begin: Instant, end: Instant, rng: Random
) -> list[Instant]:
    """Return the times of a flow's items before `end`. A periodic flow has one at `begin`."""
    assert flow.count is not UNSET and flow.rate_hz is not UNSET
    times = []
    periods: float = 0
    for number in range(flow.count):
        periods = periods + rng.expovariate(1) if flow.arrivals == "poisson" else number
        at = begin + round(min(periods * SECOND / flow.rate_hz, end - begin))
        if at >= end:
            break
        times.append(at)
    return times


def _pair(
    flow: PacketFlow | LetterFlow, pairs: Sequence[NodePair], number: int, rng: Random
) -> NodePair:
    """Return the ends of an item. Taking turns would make the gaps of each pair too regular."""
    return rng.choice(pairs) if flow.arrivals == "poisson" else pairs[number % len(pairs)]


def _placed(
    work: Submit | Serve, scenario: Scenario, folder: Path, where: str, warn: Callable[[str], None]
) -> Submit | Serve:
    """Check the resolved nodes of a job or a service, and look up its region."""
    if (count := len(work.on or ())) > FIXED_NODES_MAX:
        message = f"a job can be confined to {FIXED_NODES_MAX} nodes, but these are {count:,}"
        raise ScenarioError(message, f"{where}.on")
    with at_key(f"{where}.over"):
        return with_region(work, scenario, folder, warn)


def _with_workflow(job: Submit, scenario: Scenario, topology: Topology, where: str) -> Submit:
    """Check a job's workflow, and return the job with its full path and its limit on cores."""
    if topology.is_lazy:
        raise ScenarioError(f"a workflow needs {ALL_WHOLE}", f"{where}.workflow")
    computers = computers_of(scenario, topology)
    slots = max(computers[name].slots for name in (as_names(job.on) if job.on else computers))
    path = (topology.folder / Path(job.workflow or "").expanduser()).absolute()
    job = msgspec.structs.replace(
        job, workflow=str(path), cores=min(job.cores or slots, slots) or 1
    )
    with at_key(f"{where}.workflow"), under_key(f"{where}."):
        stored_job(0, job, 0, lambda data: Cid(""), NodeId)
    return job


def _jobs(
    job: Submit,
    at: Instant,
    scenario: Scenario,
    rng: Random,
    where: str,
    warn: Callable[[str], None],
) -> list[ScheduledAction]:
    """Return a step for each job that an action with resolved nodes submits from the time `at`."""
    if job.count is UNSET:
        return [ScheduledAction(at, job)]
    times = _arrival_times(job, at, scenario.end, rng)
    if len(times) < job.count:
        warn(_unsent(where or "`submit`", len(times), job.count, scenario))
    single = msgspec.structs.replace(job, count=UNSET, rate_hz=UNSET, arrivals=UNSET)
    return [ScheduledAction(time, single) for time in times]


def _table_jobs(
    entry: TableAction,
    at: Instant,
    scenario: Scenario,
    topology: Topology,
    rng: Random,
    where: str,
    warn: Callable[[str], None],
) -> list[ScheduledAction]:
    """Return a step for each job that the table of an action submits from the time `at`."""
    key = f"{where}.table"
    name = Path(entry.table or "").name
    stations = topology.sky.stations if topology.sky else ()
    ends = ("source", "sink") if isinstance(entry, Submit) else ("source",)
    given_ends = {end: getattr(entry, end) or topology.names[0] for end in ends}
    resolve_nodes(msgspec.structs.replace(entry, **given_ends), topology.selectable, where)

    def resolved(job: TableAction) -> TableAction:
        job = cast(TableAction, resolve_nodes(job, topology.selectable))
        job = msgspec.structs.replace(job, table=name)  # The jobs of a table share their model.
        if not isinstance(job, Submit):
            return job
        return cast(Submit, _placed(job, scenario, topology.folder, "", warn))

    with at_key(key):
        text = table_text(scenario, topology.folder, entry.table or "")
        with reading("bad-csv", name):
            rows = read_jobs(text, entry, stations, resolved, lambda note: warn(f"{name}: {note}"))
            jobs = with_load(rows, entry.load or 1, rng)
    steps = [ScheduledAction(at + after, job) for after, job in jobs if at + after < scenario.end]
    if len(steps) < len(jobs):
        last_s = (at + jobs[-1].after_ns - scenario.start) / SECOND
        warn(
            f"{name}: only {len(steps):,} of {len(jobs):,} jobs are submitted before the end, "
            f"{scenario.duration}; the last is at {last_s:,.0f} s, so raise or remove duration"
        )
    return steps


def _packet(flow: PacketFlow, source: str, destination: str) -> Action:
    if flow.ping:
        return Ping(
            source=source,
            destination=destination,
            size_bytes=flow.size_bytes,
            lifetime=flow.lifetime,
        )
    return Send(
        source=source,
        destination=destination,
        size_bytes=flow.size_bytes,
        lifetime=flow.lifetime,
        durable=flow.durable,
    )


def _letter(letters: LetterFlow, source: str, destination: str) -> Action:
    return Post(
        source=source,
        destination=destination,
        size_bytes=letters.size_bytes,
        stream=letters.stream,
        lifetime=letters.lifetime,
    )


def _resolve_pairs(
    pairs: Iterable[NodePair], where: str, topology: Topology
) -> list[tuple[str, str]]:
    """Return the pairs with each name or pattern replaced by the first node name that it
    matches.
    """
    known = topology.selectable
    return [(select_nodes(known, a, where)[0], select_nodes(known, b, where)[0]) for a, b in pairs]
