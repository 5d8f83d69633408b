"""A workaround for trio, which cannot cancel a task that has shielded itself for good."""

from __future__ import annotations

import trio


def remove_shields(task: trio.lowlevel.Task) -> None:
    """Unshield the cancel scopes of a task and its descendants, for which trio has no API."""
    status = task._cancel_status  # type: ignore[attr-defined]
    while status is not None:
        status._scope.shield = False
        status = status.parent
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            remove_shields(child)
