"""Answers "Does it work without the ground?" by running the bundled scenario `no-ground`."""

from functools import partial

from protocols.types import MILLISECOND, MINUTE, Instant
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.metrics import compute_metrics, evaluate_expectations
from sim.outcomes.outcome import Outcome
from sim.report.plotting import BLUE, RED, Axes, Plot, legend
from sim.research.fleet.answer import Answer, AnswerTable
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.shells import StudiedFleet
from sim.scenario.actions import Serve
from sim.scenario.schema import Scenario

SCENARIO = "no-ground"
"""Name of the bundled scenario in which all gateways fail."""

NOTES = (
    f'The run is "meshsim run {SCENARIO}", whatever the constellation of this report. Each node '
    "runs the daemon's own logic, and all invariants are checked after every event.",
    "The run shows that such software can work, and says nothing about an operator's own. Over "
    "days, a fleet would also need new orbit data and collision warnings from the ground.",
)
"""The method and limits of the answer."""


def answer_ground(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Simulate whole nodes on a small stand-in for the fleet, while all gateways are down.

    Raises:
        Violation: If an invariant is violated, which is a bug in meshd.
    """
    document = open_scenario(SCENARIO)
    scenario = document.scenario
    outcome = run_experiment(document, "heap", seed=1)
    is_met = not outcome.broken and all(e.met for e in evaluate_expectations(scenario, outcome))
    counts = _workloads(scenario, outcome)
    shown = {name: f"{done:,.0f} of {due:,.0f}" for name, (done, due) in counts.items()}
    jobs, service, model, _ = shown.values()
    reason = (
        f"With every gateway down for an hour, {jobs} jobs completed, a service ran {service} "
        f"turns, and a served model answered {model} requests. This is meshd on a small "
        f"stand-in, the ring {scenario.constellation}, with {len(outcome.nodes)} nodes."
    )
    stand_in = f"meshd on a stand-in of {len(outcome.nodes)} nodes, not this fleet"
    caption = "Each dot is a request from one satellite to the model on another."
    plot = Plot("outage", "Response time of the served model", caption, partial(_paint, outcome))
    numbers = {
        "scenario": SCENARIO,
        "stand_in": scenario.constellation,
        "nodes": len(outcome.nodes),
        "expectations_met": is_met,
        "trace_hash": outcome.trace_hash,
        "workloads": [
            {"workload": name, "done": int(done), "due": int(due)}
            for name, (done, due) in counts.items()
        ],
    }
    return Answer(
        "Does it work without the ground?",
        f"{jobs} jobs",
        f"completed in an hour without gateways, by {stand_in}",
        f"{reason} Users on the ground reach nothing until a gateway is back.",
        numbers,
        tables=[AnswerTable("During the outage", ("Workload", "Done"), list(shown.items()))],
        plots=[plot],
        notes=NOTES,
    )


def _outage_start(outcome: Outcome) -> Instant:
    return next(each.at for each in outcome.happened if each.what == "outage")


def _workloads(scenario: Scenario, outcome: Outcome) -> dict[str, tuple[float, float]]:
    """Return how much of each workload was done, and how much was due."""
    metrics = compute_metrics(outcome)
    pings = [packet for packet in outcome.packets if packet.sent_at >= _outage_start(outcome)]
    turns = sum(action.turns for action in scenario.timeline if isinstance(action, Serve))
    return {
        "jobs completed in orbit": (metrics["jobs_completed"], metrics["jobs_submitted"]),
        "turns of a service in orbit": (metrics["service_turns"], turns),
        "requests answered in orbit": (metrics["requests_answered"], metrics["requests_sent"]),
        "pings from the ground answered": (sum(bool(p.arrived_at) for p in pings), len(pings)),
    }


def _paint(outcome: Outcome, axes: Axes) -> None:
    begin = _outage_start(outcome)
    axes.axvspan(0, 60, color=RED, alpha=0.08, linewidth=0, label="all gateways down")
    answered = [(each.sent_at, each.ended_at) for each in outcome.requests if not each.code]
    minutes = [(sent - begin) / MINUTE for sent, ended in answered if ended]
    delays_ms = [(ended - sent) / MILLISECOND for sent, ended in answered if ended]
    axes.plot(minutes, delays_ms, ".", color=BLUE, markersize=3, label="answered")
    axes.set(xlabel="minutes since the gateways failed", ylabel="ms", ylim=(0, None))
    legend(axes)
