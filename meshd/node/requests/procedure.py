"""The form in which the handling of a request is written: a generator that does no I/O.

A procedure raises a `MeshError` to refuse its request, and returns a result otherwise. It changes
the node by yielding an event, which the node handles at once. No other event comes between two of
its statements unless it yields a wait, so a check and the change that it allows are atomic.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from meshd.core import Event
from protocols.types import JobId


@dataclass(frozen=True, slots=True)
class WaitUntil:
    """A wait for a condition on the node's state. The `yield` returns whether it holds."""

    holds: Callable[[], object]
    """The condition. It is checked after every event, so it must be cheap."""
    within_s: float
    """Timeout in real seconds, which the node stretches by its pace."""


@dataclass(frozen=True, slots=True)
class WaitForAcceptance:
    """A wait for the report that a job is accepted or refused. The `yield` returns it, or None.

    The report may be an effect of an event that the procedure has yielded since its last wait.
    """

    job: JobId
    within_s: float
    """Timeout in real seconds, which the node stretches by its pace."""


PAUSE = WaitUntil(lambda: False, 0)
"""The shortest wait, with which a long procedure lets the node handle other events."""

BEFORE_CHANGE = WaitUntil(lambda: True, 0)
"""The step between a procedure's waits and a change. It takes no time.

If the caller has hung up during those waits, its `yield` raises "client-gone".
"""

type Procedure[Result] = Generator[Event | WaitUntil | WaitForAcceptance, Any, Result]
"""The steps of a request. The `yield` of an event returns the effects that it had."""
