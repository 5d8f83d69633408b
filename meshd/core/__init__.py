"""The vocabulary of a node, which is a sans-I/O state machine: events in, effects out.

An `Event` reports something that has happened to a node, such as a received frame, a closed link or
a submitted job. A `Machine` takes one event and the current time, and returns a list of `Effect`
objects that describe what must be done. A machine never blocks, reads no clock and opens no socket.
The same events therefore produce the same effects in a daemon, in a simulator and in the replay of
a recording.

A node (`meshd/node/node.py`) consists of several machines and a table of the events that each one
subscribes to. Machines notify each other with signals: a `Signal`, such as `LinkReady`, leaves one
machine as an effect and reaches others as an event.

A driver does all input and output. It passes events to the node one at a time, performs the effects
in order, and delivers `TimerFired` at the time that `next_deadline()` returns. Effects that follow
a `Persist` wait until its row is on disk, while other events continue to be handled.
`meshd/daemon/driver.py` is the driver for trio and real links, and `sim/drivers/heap` is the
driver for discrete-event simulation.

Read `events.py`, `effects.py` and `signals.py` next, then `meshd/network/forwarding/echo.py`, which
is the smallest machine, and then `meshd/node/node.py`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from meshd.core.vocabulary import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        """Import the vocabulary on first use, so that a worker starts without it."""
        if not name[:1].isupper():  # such as a submodule that is about to be imported
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals().setdefault(name, getattr(import_module("meshd.core.vocabulary"), name))
