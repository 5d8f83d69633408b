"""The warning of a run about a service whose turns keep failing."""

from meshd.node.node import Node

FAILED_TURNS = 3
"""Number of consecutive failed turns that cause a warning. Fewer may be due to a lost node."""


def failing_service_warnings(node: Node) -> list[str]:
    """Return a warning for each service whose failed turns at this node have reached the limit.

    Turns that a request has made fail do not count, nor do trials of updates: their callers get
    the errors.
    """
    led = filter(None, (node.guarded.led(group.id) for group in node.guarded.view()))
    return [
        f"the service {each.name} has failed {FAILED_TURNS} turns in a row, the last with "
        + ": ".join(filter(None, (each.code, each.message)))
        for each in (*node.services.view(), *led)
        if each.failures == FAILED_TURNS
    ]
