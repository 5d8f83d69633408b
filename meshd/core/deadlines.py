"""The base class of the state machines that report when their deadline changes."""

from collections.abc import Callable


class DeadlineReporter:
    """A machine whose deadline the node reads only after the machine has reported a change.

    The node reads the deadline of any other machine after each event that the machine handles.
    Reporting suits a machine whose frequent events leave its timers alone. A needless report costs
    one call, but a missing one loses a timer. `tests/node/test_subscribers.py` looks for those.

    Attributes:
        report_deadline: Tells the node that the deadline may differ when the present event ends.
            The node sets it. It does nothing in a machine that runs on its own.
    """

    report_deadline: Callable[[], None] = staticmethod(lambda: None)
