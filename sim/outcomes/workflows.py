"""The comparison of replayed workflows with HEFT, with their lower bound and with their data."""

from math import inf, nan
from pathlib import Path

from meshd.orbits.contacts.plan import GIVEN_RATE_BPS
from protocols.types import SECOND, Instant
from sim.outcomes.heft import Platform, heft_s, lower_bound_s
from sim.outcomes.outcome import Outcome, WorkflowOutcome
from sim.scenario.actions import Submit
from sim.scenario.hardware import computers_of
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.scenario.wfformat import inputs_of
from sim.scenario.workload import workflow_of


def workflow_outcome(
    job: str, submit: Submit, scenario: Scenario, topology: Topology, now: Instant
) -> WorkflowOutcome:
    """Compute the baselines of a workflow that is submitted at the time `now`."""
    workflow = workflow_of(submit)
    platform = _platform(submit, scenario, topology, now)
    return WorkflowOutcome(
        job=job,
        file=Path(submit.workflow or "").name,
        tasks=len(workflow),
        heft_s=_finite(heft_s(workflow, platform)),
        bound_s=_finite(lower_bound_s(workflow, platform)),
        input_bytes=sum(file.size_bytes for file in inputs_of(workflow)),
        final_bytes=sum(task.final_bytes for task in workflow),
    )


def _finite(seconds: float) -> float | None:
    return seconds if seconds < inf else None


def _platform(submit: Submit, scenario: Scenario, topology: Topology, now: Instant) -> Platform:
    """Describe the mesh as HEFT sees it, with the rates of the submitting node's next links."""
    computers = computers_of(scenario, topology)
    allowed = set(as_names(submit.on) if submit.on else computers)
    home = computers.pop(submit.source)
    others = tuple(computer for name, computer in computers.items() if name in allowed)
    links = _links(topology, submit.source, now)
    up_bps = sum(rate for sender, _, rate in links if sender == submit.source)
    down_bps = sum(rate for _, receiver, rate in links if receiver == submit.source)
    between = (rate for *ends, rate in links if submit.source not in ends)
    return Platform(
        home if submit.source in allowed else home._replace(slots=0),
        others if up_bps and down_bps else (),
        up_bps or GIVEN_RATE_BPS,
        down_bps or GIVEN_RATE_BPS,
        max(between, default=min(up_bps, down_bps) or GIVEN_RATE_BPS),
    )


def _links(topology: Topology, home: str, now: Instant) -> list[tuple[str, str, float]]:
    """Return the sender, receiver and rate of each link, at the first time that `home` has one."""
    links = []
    for (a, b), (rate_bps, back_bps) in topology.cable_rates_bps.items():
        links += [(a, b, rate_bps), (b, a, back_bps)]
    plan = topology.truth or topology.plan
    if plan is None:
        return links
    site = plan.site_of(home)
    contacts = () if site is None else plan.contacts_of(site)
    at = min((max(now, each.begin) for each in contacts if each.finish > now), default=now)
    running = set(topology.names)
    for row in plan.open_rows(at).tolist():
        a = plan.names[plan.a[row]]
        b = plan.names[plan.b[row]]
        if a in running and b in running:
            links += [(a, b, float(plan.rate_bps[row])), (b, a, float(plan.back_bps[row]))]
    return links


def workflow_seconds(outcome: Outcome) -> list[float]:
    """Return the time that each replayed workflow took, which is infinite unless it completed."""
    jobs = {job.job: job for job in outcome.jobs}
    return [
        (job.ended_at - job.submitted_at) / SECOND
        if (job := jobs.get(each.job)) and job.status == "completed" and job.ended_at
        else inf
        for each in outcome.workflows
    ]


def worst_time_ratio(outcome: Outcome) -> float:
    """Return the highest ratio of a workflow's time to that of HEFT, or NaN without a workflow."""
    pairs = zip(workflow_seconds(outcome), outcome.workflows, strict=True)
    return max((time / each.heft_s if each.heft_s else inf for time, each in pairs), default=nan)


def ground_bytes(outcome: Outcome) -> float:
    """Return all bytes that crossed the links of the nodes at which workflows were submitted.

    The result is NaN without a workflow, and under a driver that does not count them.
    """
    replayed = {each.job for each in outcome.workflows}
    homes = {job.node for job in outcome.jobs if job.job in replayed}
    totals = [sample for sample in outcome.samples if sample.metric == "link_bytes"]
    if not homes or not totals:
        return nan
    return sum(each.value for each in totals if not homes.isdisjoint(each.subject.split("|")))


def needed_bytes(outcome: Outcome) -> float:
    """Return the total size of all workflows' inputs and final outputs, or NaN without any."""
    return sum(each.input_bytes + each.final_bytes for each in outcome.workflows) or nan


def workflow_rows(outcome: Outcome) -> list[tuple[str, str]]:
    """Format the comparison as rows of (label, value). At most five workflows get a row."""
    rows = []
    for each, seconds in zip(outcome.workflows[:5], workflow_seconds(outcome), strict=False):
        time = f"{seconds:,.1f} s" if seconds < inf else "did not complete"
        heft = "no schedule by HEFT" if each.heft_s is None else f"HEFT {each.heft_s:,.1f} s"
        bound = "" if each.bound_s is None else f", lower bound {each.bound_s:,.1f} s"
        if seconds < inf and each.heft_s:
            time += f", which is {seconds / each.heft_s:.2f} times HEFT's"
        rows.append((f"workflow {each.job}", f"{each.file}, {each.tasks:,} tasks"))
        rows.append(("  time", f"{time}; {heft}{bound}"))
    moved = ground_bytes(outcome)
    needed = needed_bytes(outcome)
    if moved / needed >= 0:  # Either may be NaN.
        share = f"{moved / needed:.2f} times the {needed / 1e6:,.1f} MB of inputs and final outputs"
        rows.append(("ground traffic", f"{moved / 1e6:,.1f} MB, which is {share}"))
    return rows
