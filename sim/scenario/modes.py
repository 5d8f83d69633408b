"""Selection of the simulation mode: the fastest one that supports everything a scenario uses.

- `full` runs complete nodes, with invariant checks and a trace.
- `flows` is like `full`, but moves blobs as flows (sim/engine/blob_flows.py). It is approximate, so
  a run gets it only by asking, or in mode `auto` from its first large transfer or workflow on.
- `packets` runs nodes without jobs, letters and blobs (sim/engine/packet_node.py).
- `paths` is like `packets`, but creates no events for hops on which a node would forward a packet
  immediately and unchanged (sim/engine/fast_path.py).
"""

from pathlib import Path

from meshd.base.intake.functions import is_function_name
from meshd.orbits.sky import parse_duration
from sim.scenario import actions
from sim.scenario.errors import ScenarioError
from sim.scenario.lattice_plan import has_lattice
from sim.scenario.schema import Mode, Scenario
from sim.scenario.script_actions import CALLS_FILE, ScriptActions, script_actions
from sim.scenario.script_source import ScriptUse, script_use_of

PACKET_METRICS = (
    *("packets_", "latency_ms_", "excess_us_", "sending_us_", "queued_us_", "waited_us_"),
    *("offered_mbps", "goodput_mbps", "queued_ms_", "path_changes", "broken"),
)
"""Name prefixes of the metrics that depend only on packet outcomes, and so exist in every mode."""

TRAFFIC = (actions.Send, actions.Ping)
"""The action types that only send a packet."""

QUICK_ACTIONS = (
    *TRAFFIC,
    *(actions.Start, actions.Kill, actions.Restart, actions.Recover),
    *(actions.Partition, actions.Heal, actions.Outage, actions.Restore, actions.Cut, actions.Mend),
    *(actions.Disturb, actions.Calm, actions.Pause, actions.Slow, actions.Resume, actions.Skew),
    actions.ShareCpu,
    *(actions.Swallow, actions.Behave, actions.Announce),
)
"""The action types that the fast modes, `packets` and `paths`, support.

All other actions involve jobs, letters, disks or Byzantine faults, or check invariants.
"""

_WORK_CALLS = frozenset(
    (
        *("submit", "job", "post", "transfer", "letter", "publish", "standing", "next_arrival"),
        *("flip_bit", "reboot", "renew", "readmit", "problems", "usage", "work", "is_right"),
        *("state", "states", "shard_runs", "table", "distance_km", "random_faults"),
    )
)
"""The `ExperimentMesh` methods that may involve more than packets, and so need mode `full`."""


def mode_of(scenario: Scenario, folder: Path, driver: str) -> Mode:
    """Return the mode in which a driver runs a scenario, resolving `mode = "auto"`.

    Args:
        folder: The folder that contains the scenario's script, which is analysed if there is one.

    Raises:
        ScenarioError: If the scenario requests a mode that cannot run it with this driver.
    """
    if scenario.mode == "full" or (scenario.mode == "auto" and driver != "heap"):
        return "full"
    if driver != "heap":
        raise ScenarioError(f"the {driver} driver runs whole daemons: use the heap driver", "mode")
    if scenario.mode == "flows":
        if obstacle := obstacle_to_flows(scenario):
            raise ScenarioError(f'mode flows cannot model {obstacle}: set mode = "full"', "mode")
        return "flows"
    use = script_use_of(scenario, folder)
    need = _need_of_whole_nodes(scenario, use, script_actions(scenario, folder))
    need_of_events = _need_of_events(scenario)
    if scenario.mode == "auto":
        if need or not _expects_packets_alone(scenario, use):
            return "full"
        return "packets" if need_of_events else "paths"
    if need:
        message = f'mode {scenario.mode} simulates only packets, but {need}: set mode = "full"'
        raise ScenarioError(message, "mode")
    if scenario.mode == "paths" and need_of_events:
        raise ScenarioError(f'{need_of_events}: set mode = "packets" or "full"', "mode")
    return scenario.mode


def obstacle_to_flows(scenario: Scenario) -> str:
    """Return the feature of a scenario with which nothing can move as a flow, or ""."""
    obstacles = {
        "link.loss": scenario.link.loss,
        "the link policy lattice": has_lattice(scenario),
        "a custom routing rule": is_function_name(scenario.link.routing),
    }
    return next((obstacle for obstacle, applies in obstacles.items() if applies), "")


def can_fail(scenario: Scenario) -> bool:
    """Return whether the links of a run may deviate from those in the contact plan.

    Any scenario with a script counts, because a script can inject faults and can run past the
    scenario's end.
    """
    node = scenario.node
    return bool(
        any(not isinstance(action, TRAFFIC) for action in scenario.timeline)
        or scenario.script
        or scenario.link.loss
        or scenario.link.access
        or scenario.truth
        or scenario.laser_failures
        or scenario.cables
        or node.asleep
        or node.operators
        or parse_duration(node.commit)
    )


def _need_of_whole_nodes(scenario: Scenario, use: ScriptUse, done: ScriptActions) -> str:
    """Describe the first feature of a scenario that requires mode `full`; "" if there is none."""
    others = (action for action in scenario.timeline if not isinstance(action, QUICK_ACTIONS))
    tags = [str(action.__struct_config__.tag) for action in others]
    calls = sorted(use.members & _WORK_CALLS)
    words = sorted(str(each.__struct_config__.tag) for each in done.kinds - {*QUICK_ACTIONS})
    needs = {
        "the link policy lattice needs whole nodes": has_lattice(scenario),
        "a Simulation has whole nodes": Path(scenario.script).name == CALLS_FILE,
        "this scenario has jobs": scenario.jobs,
        "this scenario has letters": scenario.letters,
        "[liveness] needs invariant checks": scenario.liveness,
        "node.craft needs the power model of jobs": scenario.node.craft != "none",
        "certificates that end need whole nodes": scenario.node.certificate_lifetime,
        f"the timeline has `{''.join(tags[:1])}`": tags,
        f"the script calls `{''.join(calls[:1])}`": calls,
        "the script calls `do` without a literal word": not done.is_exact,
        f"the script does `{''.join(words[:1])}`": words,
        "the script's use of its argument cannot be analysed": not use.is_complete,
    }
    return next((need for need, applies in needs.items() if applies), "")


def _need_of_events(scenario: Scenario) -> str:
    """Return the reason why every hop must be simulated as an event; "" if mode `paths` will do."""
    if scenario.node.beats == "frames":
        return "a node that sends heartbeats must see every frame"
    if scenario.truth:
        return "with [truth], a link may end during any hop"
    if is_function_name(scenario.link.routing):
        return "a custom routing rule must see every packet that a node holds"
    return ""


def _expects_packets_alone(scenario: Scenario, use: ScriptUse) -> bool:
    """Return whether every clause of `expect` names a packet metric or a metric of the script."""
    own = tuple(use.measures)
    return all(clause.startswith(PACKET_METRICS + own) for clause in scenario.expect)
