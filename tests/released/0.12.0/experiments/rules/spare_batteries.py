"""A placement rule that spends a job's slack, and gives up some work, to spare the batteries."""

from typing import Any

RESERVE = 0.75
"""State of charge below which a satellite gets no work that would run mostly in the shadow."""

UNKNOWN_CHARGE = 0.5
"""State of charge that is assumed for a satellite whose announcement has not arrived."""


def place(view: Any, shard: Any) -> Any:
    """Return the node that meets the deadline with the least drain, or refuse the shard."""
    timely = [node for node in view.nodes if node.finish_ns < shard.deadline_ns]
    if not timely:
        return shard.refuse("too-late", "no satellite can finish it before the deadline")
    able = [node for node in timely if _dark_share(node) < 0.5 or _charge(node) > RESERVE]
    if not able:
        return shard.refuse("spares-batteries", "only low batteries could power it in time")
    return min(able, key=lambda node: (_drain(node), node.finish_ns))


def _charge(node: Any) -> float:
    charge: float | None = node.state_of_charge
    return UNKNOWN_CHARGE if charge is None else charge


def _dark_share(node: Any) -> float:
    """Return the share of the shard's run that the node would spend in the Earth's shadow."""
    return float(1 - node.sunlight(node.start_ns, node.finish_ns))


def _drain(node: Any) -> float:
    """Return the cost of a run to a node's battery, which is higher the emptier that is."""
    return _dark_share(node) / max(_charge(node), 0.01)
