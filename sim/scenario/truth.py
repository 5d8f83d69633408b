"""The contacts that really happen in a scenario with `[truth]`, as opposed to the predicted ones.

`true_plan` applies the table's errors to a plan. It is a pure function of the plan, the table and
the seed. Each random choice is keyed by its pass, so that a sweep over the size of one error moves
the same passes in the same directions, and leaves the other errors as they are.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import ContactColumns, ContactPlan, assemble
from meshd.orbits.contacts.trajectory import trajectory_of
from meshd.orbits.sky import Sky, parse_duration
from protocols.types import MILLISECOND, Duration, Instant
from sim.engine.random_streams import random_fraction
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import Truth


class _Row(NamedTuple):
    """One contact between two sites with a < b, and its rate in each direction."""

    a: int
    b: int
    begin: Instant
    finish: Instant
    rate_bps: float
    back_bps: float


def clock_errors(names: Sequence[str], truth: Truth, seed: int) -> dict[str, Duration]:
    """Return the time by which each node's clock is ahead, or nothing without a `clock_error`.

    The errors are stretched so that the smallest is 0 and the largest is `clock_error`, because
    few nodes would seldom reach that limit by chance. No clock is behind, since no plan covers the
    time before the run.
    """
    error_ns = parse_duration(truth.clock_error)
    if not error_ns:
        return {}
    samples = {name: random_fraction(seed, "truth", "clock", name) for name in names}
    least = min(samples.values())
    spread = max(samples.values()) - least or 1.0
    return {name: round((each - least) / spread * error_ns) for name, each in samples.items()}


def true_plan(plan: ContactPlan, truth: Truth, seed: int, until: float = inf) -> ContactPlan:
    """Return the contacts of `plan` with the errors of a `[truth]` table.

    The terrestrial links between stations are not passes, and stay as they are. So do the passes
    that are predicted to end after the time `until`.

    Raises:
        ScenarioError: If `truth.nodes` names no site of the plan.
    """
    chosen = frozenset(select_nodes(plan.names, truth.nodes, "truth.nodes"))
    rows: list[_Row] = []
    for steps in _passes(_rows_of(plan)):
        first = steps[0]
        names = sorted((plan.names[first.a], plan.names[first.b]))
        is_terrestrial = plan.kinds[first.a] == plan.kinds[first.b] == "ground"
        if chosen.isdisjoint(names) or is_terrestrial or steps[-1].finish > until:
            rows += steps
        else:
            sample = partial(random_fraction, seed, "truth", *names, first.begin)
            rows += _true_pass(steps, truth, (plan.start, plan.end), sample)
    return _plan_with(plan, _without_overlaps(rows))


def with_ground_contacts_of(plan: ContactPlan, other: ContactPlan) -> ContactPlan:
    """Return `plan` with the contacts that its stations have in a plan of the same site names."""
    site = [plan.index_of(name) for name in other.names]
    lasers = [row for row in _rows_of(plan) if plan.kinds[row.b] != "ground"]
    ground = (row for row in _rows_of(other) if other.kinds[row.b] == "ground")
    return _plan_with(plan, [*lasers, *(r._replace(a=site[r.a], b=site[r.b]) for r in ground)])


def spliced_plan(union: Sky, periods: Sequence[tuple[Instant, Sky, ContactPlan]]) -> ContactPlan:
    """Return a plan that has the contacts and positions of several skies, one after the other.

    Args:
        union: A constellation that has the sites of all the skies.
        periods: The instant from which each sky is in effect, the sky and its plan, in the order
            of time. The first plan gives the window.
    """
    first = periods[0][2]
    assert first.trajectory is not None
    index = {name: site for site, name in enumerate(union.names)}
    knots = first.trajectory.knots()
    states = union.states_at(knots)
    ends = [*(since for since, _, _ in periods[1:]), int(knots[-1]) + 1]
    rows: list[_Row] = []
    for (since, sky, plan), until in zip(periods, ends, strict=True):
        sites = [index[name] for name in plan.names]
        rows += _moved(_rows_of(plan), sites, since, until)
        if (own := np.flatnonzero((since <= knots) & (knots < until))).size:
            for whole, part in zip(states, sky.states_at(knots[own]), strict=True):
                whole[np.ix_(own, np.array(sites))] = part
    trajectory = trajectory_of(first.trajectory.first, first.trajectory.step_ns, states)
    header = first.header._replace(
        sky_digest=union.digest, names=tuple(union.names), kinds=tuple(union.kinds)
    )
    none = np.zeros(0, np.int64)
    empty = ContactColumns(none, none, none, none, np.zeros(0))
    frame = assemble(header, empty, trajectory, trajectory.light_time_ns)
    joined = _joined(rows, {since for since, _, _ in periods})
    return _plan_with(replace(frame, routing=first.routing), joined)


def _moved(rows: list[_Row], sites: list[int], since: Instant, until: Instant) -> Iterator[_Row]:
    """Yield the parts of contacts in a period, with each site's index replaced from `sites`."""
    for row in rows:
        span = max(row.begin, since), min(row.finish, until)
        a = sites[row.a]
        b = sites[row.b]
        if span[0] < span[1] and a < b:
            yield _Row(a, b, *span, row.rate_bps, row.back_bps)
        elif span[0] < span[1]:
            yield _Row(b, a, *span, row.back_bps, row.rate_bps)


def _joined(rows: list[_Row], splices: set[Instant]) -> list[_Row]:
    """Join the contacts that go on at the same rates across one of the instants `splices`."""
    kept: list[_Row] = []
    for row in sorted(rows):
        last = kept[-1] if kept and row.begin in splices else None
        if last and row == last._replace(begin=last.finish, finish=row.finish):
            kept[-1] = last._replace(finish=row.finish)
        else:
            kept.append(row)
    return kept


def _passes(rows: Iterable[_Row]) -> Iterator[list[_Row]]:
    """Group contacts into passes. A pass has several contacts if its rate changes in steps."""
    steps: list[_Row] = []
    for row in sorted(rows):
        last = steps[-1] if steps else None
        if last and (row[:3] != (last.a, last.b, last.finish) or row.rate_bps == last.rate_bps):
            yield steps
            steps = []
        steps.append(row)
    if steps:
        yield steps


def _true_pass(
    steps: list[_Row], truth: Truth, window: tuple[Instant, Instant], sample: Callable[[str], float]
) -> Iterator[_Row]:
    """Yield what remains of one pass.

    Args:
        window: The plan's start and end. An edge of the pass that is not inside it does not move,
            because the pass may have been clipped there.
        sample: Returns this pass's random number in [0, 1) for a named choice.
    """

    def offset(name: str, limit: str) -> Duration:
        return _whole_ms((2 * sample(name) - 1) * parse_duration(limit))

    if sample("lost") < truth.lost:
        return
    start, end = window
    shift = offset("shift", truth.shift)
    begin = steps[0].begin
    finish = steps[-1].finish
    if begin > start:
        begin += shift + offset("begin", truth.jitter) + parse_duration(truth.late_start)
        begin = max(start, begin)
    if finish < end:
        finish += shift + offset("finish", truth.jitter) - parse_duration(truth.early_end)
        finish = min(end, finish)
    parts = [(begin, finish)]
    if sample("interrupted") < truth.interrupted:
        gap_ns = parse_duration(truth.interruption)
        gap_at = begin + _whole_ms(sample("gap") * max(0, finish - begin - gap_ns))
        parts = [(begin, gap_at), (gap_at + gap_ns, finish)] if gap_ns else parts
    edges = [begin, *(step.begin + shift for step in steps[1:]), finish]
    for step, since, until in zip(steps, edges, edges[1:], strict=False):
        rates = step.rate_bps * truth.rate, step.back_bps * truth.rate
        for low, high in parts:
            if max(since, low) < min(until, high):
                yield _Row(step.a, step.b, max(since, low), min(until, high), *rates)


def _whole_ms(duration_ns: float) -> Duration:
    """Round a duration towards zero to whole milliseconds, the resolution of predicted contacts."""
    return int(duration_ns / MILLISECOND) * MILLISECOND


def _without_overlaps(rows: Iterable[_Row]) -> list[_Row]:
    """Join the passes of one pair of sites that have moved into each other."""
    kept: list[_Row] = []
    for row in sorted(rows):
        last = kept[-1] if kept else None
        if last is None or row[:2] != last[:2] or row.begin >= last.finish:
            kept.append(row)
        elif row.rate_bps == last.rate_bps:
            kept[-1] = last._replace(finish=max(last.finish, row.finish))
        elif row.finish > last.finish:
            kept.append(row._replace(begin=last.finish))
    return kept


def _rows_of(plan: ContactPlan) -> list[_Row]:
    contacts = zip(plan.all_contacts(), plan.back_bps.tolist(), strict=True)
    return [_Row(*contact, back_bps) for contact, back_bps in contacts]


def _plan_with(plan: ContactPlan, rows: list[_Row]) -> ContactPlan:
    """Return a plan with these contacts, a digest of its own, and all else from `plan`."""
    times = np.array([row[:4] for row in rows], dtype=np.int64).reshape(-1, 4)
    rates = np.array([row[4:] for row in rows], dtype=np.float64).reshape(-1, 2)
    digest = hashlib.sha256(plan.digest.encode() + times.tobytes() + rates.tobytes()).hexdigest()
    a, b, begin, finish = times.T
    columns = ContactColumns(a, b, begin, finish, rates[:, 0])
    header = plan.header._replace(digest=digest)
    light = plan.trajectory, plan.light_time_ns
    changed = assemble(header, columns, *light, plan.sites_failed, plan, rates[:, 1])
    return replace(changed, routing=plan.routing)
