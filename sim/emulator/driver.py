"""The emulator as a driver: it runs the programs of a scenario and returns an `Outcome`.

`prepare_emulation` checks everything that can be checked before a program starts, and `emulate`
runs the programs in real time.
"""

import dataclasses
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from math import nan
from pathlib import Path
from typing import NamedTuple, TypeAlias

from msgspec.structs import replace

from meshd.orbits.sky import parse_duration
from protocols.types import MILLISECOND, SECOND, Instant
from sim.emulator.measurements import LoopTotals, Samples
from sim.emulator.network import PAIR_IDLE_NS
from sim.emulator.programs import Program
from sim.emulator.routes import RoutePlanner
from sim.emulator.session import SessionResult, run_session
from sim.emulator.support import require_support
from sim.faults.overlaps import effective_steps
from sim.outcomes.flows import (
    BEHIND_COUNTER,
    RATE,
    expected_flows,
    flow_metrics,
    flow_name,
    mean_rate,
    path_changes,
)
from sim.outcomes.metrics import validate_emulator_expectations
from sim.outcomes.outcome import (
    LATENESS_COUNTER,
    FlowPath,
    Outcome,
    ProgramOutcome,
    Sample,
    TimelineEvent,
)
from sim.report.run_folder import folder_name
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.files import ScenarioFile
from sim.scenario.modes import mode_of
from sim.scenario.node_selection import affected_nodes
from sim.scenario.schedule import ScheduledAction, schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology

OutputCallback: TypeAlias = Callable[[int, bytes], None]
"""Receives the index of a program and a piece of its output."""

SAMPLE_MIN_NS = 10 * MILLISECOND
"""Shortest sampling interval, below which taking samples would delay the packets."""

OUTPUT_BYTES_MAX = 32_000_000
"""Maximum amount of one program's output that a run keeps."""

_TRUNCATED = b"\n[meshsim: the rest of the output is not kept; redirect it to a file]\n"
"""The line that ends an output of more than `OUTPUT_BYTES_MAX`."""


class Emulation(NamedTuple):
    """A scenario that has been checked, with everything that the emulator needs to run it once."""

    scenario: Scenario
    seed: int
    planner: RoutePlanner
    programs: tuple[Program, ...]
    timeline: tuple[TimelineEvent, ...]
    warnings: tuple[str, ...]


def prepare_emulation(document: ScenarioFile, seed: int) -> Emulation:
    """Check that this computer can emulate a scenario, and resolve its sites and traces.

    Raises:
        ScenarioError: If the emulator cannot run the scenario. The message gives the line.
        InputError: "no-emulation" if this computer lacks something that the emulator needs.
    """
    scenario = document.scenario
    try:
        check_supported(scenario, "emulator")
        mode_of(scenario, document.folder, "emulator")
        validate_emulator_expectations(scenario)
        if parse_duration(scenario.sample_every) < SAMPLE_MIN_NS:
            raise ScenarioError("the emulator needs 10ms or more between samples", "sample_every")
        # The planner extends the contact plan as the run goes on, so a short one starts sooner.
        topology = build_topology(replace(scenario, duration="1s"), document.folder)
        topology = dataclasses.replace(topology, folder=document.folder)
        planner = RoutePlanner.from_scenario(scenario, topology, seed)
        warnings = list(topology.warnings)
        timeline = tuple(_timeline(schedule_of(scenario, topology, seed, warnings.append)))
        programs = tuple(_programs(scenario, planner))
        _check_expected_flows(scenario, planner)
    except ScenarioError as error:
        raise document.with_location(error) from None
    require_support()
    return Emulation(scenario, seed, planner, programs, timeline, tuple(warnings))


def _programs(scenario: Scenario, planner: RoutePlanner) -> Iterator[Program]:
    for index, each in enumerate(scenario.programs or ()):
        with at_key(f"programs[{index}].on"):
            site = planner.index_of(each.on)
        start_ns = parse_duration(each.at) if each.at else None
        yield Program(site, each.run, start_ns, each.background, each.interactive)


def _check_expected_flows(scenario: Scenario, planner: RoutePlanner) -> None:
    """Check that `expect` spells each flow as the run will, since an idle flow measures zero."""
    for flow in expected_flows(scenario):
        where = next(f"expect.{clause}" for clause in scenario.expect if clause.startswith(flow))
        with at_key(where):
            ends = (planner.names[planner.index_of(end)] for end in flow.split(">", 1))
            exact = flow_name(*ends)
        if exact != flow:
            raise ScenarioError(f"write this flow as {exact}", where)


def emulate(
    emulation: Emulation,
    captures: Path | None = None,
    tell: Callable[[Instant], None] | None = None,
    on_output: OutputCallback | None = None,
) -> tuple[Outcome, KeyboardInterrupt | None]:
    """Run the programs in real time, and return the outcome and any signal that cut it short.

    Args:
        captures: A folder for the packet capture of each site, or None for no captures.
        tell: A progress callback, called with the current time of the scenario.
    """
    scenario = emulation.scenario
    start = scenario.start
    outputs = [bytearray() for _ in emulation.programs]

    def keep(index: int, data: bytes) -> None:
        if len(outputs[index]) <= OUTPUT_BYTES_MAX:
            outputs[index] += data
        if on_output is not None:
            on_output(index, data)

    names = emulation.planner.names
    sites = {program.site for program in emulation.programs}
    pcaps = {s: captures / f"{folder_name(names[s])}.pcap" for s in sites} if captures else None
    result = run_session(
        emulation.programs,
        emulation.planner,
        duration_ns=scenario.duration_ns,
        seed=emulation.seed,
        queue_packets=scenario.emulator_rules.queue,
        sample_ns=parse_duration(scenario.sample_every),
        pcaps=pcaps,
        on_output=keep,
        on_time=lambda elapsed_ns: tell(start + elapsed_ns) if tell else None,
    )
    kept = [
        bytes(each[:OUTPUT_BYTES_MAX]) + (_TRUNCATED if len(each) > OUTPUT_BYTES_MAX else b"")
        for each in outputs
    ]
    return outcome_of(emulation, result, kept), result.interrupt


def outcome_of(emulation: Emulation, result: SessionResult, outputs: Sequence[bytes]) -> Outcome:
    """Convert what a session measured into an outcome, with sites by name and absolute times."""
    scenario = emulation.scenario
    names = emulation.planner.names
    start = scenario.start
    finish = start + result.duration_ns
    programs = tuple(_program_outcomes(emulation, result, outputs))
    paths = _paths(result.samples, names, start, finish)
    relays = (name for span in paths for name in (span.source, span.destination, *span.path))
    nodes = tuple(dict.fromkeys((*(each.site for each in programs), *relays)))
    outcome = Outcome(
        *("emulator", emulation.seed, start, finish, nodes),
        dormant=len(names) - len(nodes),
        happened=tuple(each for each in emulation.timeline if each.at <= finish),
        samples=tuple(_samples(result.samples, names, start)),
        programs=programs,
        paths=paths,
    )
    rules = scenario.named_programs
    failed = [each for each in programs if each.has_failed and not rules[each.name].interactive]
    counters = _counters(result.totals) | {
        "throughput_mbps": mean_rate(outcome, [s for s in outcome.samples if s.metric == RATE]),
        "programs_failed": float(len(failed)),
        "path_changes": float(sum(1 for _ in path_changes(paths))),
    }
    for each in programs:
        counters[f"{each.name}.exit_code"] = nan if each.exit_code is None else each.exit_code
    broken = [f"the emulator fell behind: {problem}" for problem in result.totals.problems()]
    broken += _unexpected_failures(scenario, failed)
    measured = flow_metrics(outcome, expected_flows(scenario))
    return replace(outcome, counters=counters, measured=measured, broken=tuple(broken))


def _unexpected_failures(scenario: Scenario, failed: list[ProgramOutcome]) -> Iterator[str]:
    """Describe each failed program, unless a clause of `expect` decides about its exit code."""
    for each in failed:
        metrics = ("programs_failed", f"{each.name}.exit_code")
        if not any(clause.startswith(metrics) for clause in scenario.expect):
            yield f"{each.name} on {each.site} {each.ending}"


def _counters(totals: LoopTotals) -> dict[str, float]:
    late = totals.written_late
    return {
        "ip_packets_delivered": float(totals.packets),
        "ip_packets_dropped": float(sum(totals.drops.values())),
        "ip_packets_overflowed": float(totals.drops.get("queue", 0)),
        "late_ms_p50": late.median_ns / MILLISECOND,
        "late_ms_p99": late.p99_ns / MILLISECOND,
        LATENESS_COUNTER: late.max_ns / MILLISECOND,
        BEHIND_COUNTER: float(not totals.kept_up),
        "read_late_ms_p99": totals.read_late.p99_ns / MILLISECOND,
        "first_route_ms_worst": totals.held_max_ns / MILLISECOND,
        "emulator_cpu_s": totals.cpu_ns / SECOND,
        **{f"dropped.{cause}": float(count) for cause, count in sorted(totals.drops.items())},
    }


def _timeline(steps: Sequence[ScheduledAction]) -> Iterator[TimelineEvent]:
    for step in effective_steps(steps):
        action = step.action
        yield TimelineEvent(step.at, str(action.__struct_config__.tag), affected_nodes(action))


def _program_outcomes(
    emulation: Emulation, result: SessionResult, outputs: Sequence[bytes]
) -> Iterator[ProgramOutcome]:
    start = emulation.scenario.start
    rows = (emulation.scenario.named_programs, emulation.programs, result.exits, outputs)
    for name, program, end, output in zip(*rows, strict=True):
        yield ProgramOutcome(
            name=name,
            site=emulation.planner.names[program.site],
            command=program.command,
            started_at=None if end.started_ns is None else start + end.started_ns,
            ended_at=None if end.ended_ns is None else start + end.ended_ns,
            exit_code=end.exit_code,
            stopped=end.stopped,
            output=output,
        )


def _samples(
    intervals: Sequence[Samples], names: Sequence[str], start: Instant
) -> Iterator[Sample]:
    """Yield the samples of the emulator's lateness and of each flow."""
    at = start
    for interval in intervals:
        step_ns = max(1, start + interval.at_ns - at)
        at = start + interval.at_ns
        yield Sample(at, "late_ms", "", interval.late_max_ns / MILLISECOND)
        for flow in interval.flows:
            subject = flow_name(names[flow.source], names[flow.target])
            yield Sample(at, RATE, subject, 8e3 * flow.size_bytes / step_ns)
            yield Sample(at, "queue_ms", subject, flow.queue_ns / MILLISECOND)
            if flow.rtt_ns is not None:
                yield Sample(at, "rtt_ms", subject, flow.rtt_ns / MILLISECOND)
            if flow.dropped:
                yield Sample(at, "dropped", subject, flow.dropped)


def _paths(
    intervals: Sequence[Samples], names: Sequence[str], start: Instant, finish: Instant
) -> tuple[FlowPath, ...]:
    """Return the periods for which each flow kept one path.

    The loop forgets an idle flow, so nothing is known about its path until it sends again.
    """
    active: dict[frozenset[int], list[Instant]] = defaultdict(list)
    for interval in intervals:
        for flow in interval.flows:
            active[frozenset((flow.source, flow.target))].append(start + flow.at_ns)
    changes = (change for interval in intervals for change in interval.path_changes)
    spans = []
    following: dict[tuple[int, int], Instant] = {}
    for change in sorted(changes, key=lambda change: -change.at_ns):
        pair = (change.source, change.target)
        begin = start + change.at_ns
        if begin < (end := following.get(pair, finish)):
            times = active[frozenset(pair)]
            latest = max([begin, *times[: bisect_right(times, end)][-1:]])
            end = min(end, latest + PAIR_IDLE_NS)
            ends = (names[change.source], names[change.target])
            path = tuple(names[site] for site in change.path)
            spans.append(FlowPath(*ends, begin, end, path, change.delay_ns))
            following[pair] = begin
    return tuple(reversed(spans))
